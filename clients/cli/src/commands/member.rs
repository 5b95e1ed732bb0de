//! `conclave member`: manages cluster membership.

use clap::{Args, Subcommand};
use conclave_client::{Client, Error, MemberInfo, Members};
use conclave_server::options::check_name;
use serde_json::{Value, json};

use crate::common::{
    connect::connect,
    failure::{Failure, GENERAL, USAGE},
    global::Global,
    output::{self, Format, hex, plain},
};

pub(crate) const HELP: &str = "\
A new member votes only once it has caught up, so adding one never breaks quorum. To skip
`member add`, start it with `conclave serve --join`.

Examples:
  conclave member list
  conclave member remove c                      by name or ID; its server exits
  conclave member add d --peer-urls http://10.0.0.4:2380 --learner
  conclave member promote d
  conclave member update d --peer-urls http://10.0.0.9:2380";

const REMOVE_HELP: &str = "\
Removing the only member that holds an upgrade finishes the upgrade. To keep the way back, first
restart another member with --hold-upgrade.

Example:
  conclave member remove c";

#[derive(Clone, Debug, Args)]
pub(crate) struct MemberArgs {
    #[command(subcommand)]
    command: Option<MemberCommand>,
}

#[derive(Clone, Debug, Subcommand)]
enum MemberCommand {
    /// List the members.
    #[command(
        after_help = "Example:\n  conclave member list -o json | jq -r '.members[].client_urls[]'"
    )]
    List,
    /// Add a member, and print the settings to start it with.
    #[command(after_help = "Example:\n  conclave member add d --peer-urls http://10.0.0.4:2380")]
    Add {
        /// Name of the new member.
        name: String,
        /// Peer URLs of the new member.
        #[arg(long, value_name = "URL")]
        peer_urls: String,
        /// Add as non-voting until promoted.
        #[arg(long)]
        learner: bool,
    },
    /// Remove a member permanently. A leader transfers leadership first.
    #[command(after_help = REMOVE_HELP)]
    Remove {
        /// Member name or ID.
        member: String,
    },
    /// Promote a learner to voter.
    #[command(after_help = "Example:\n  conclave member promote d")]
    Promote {
        /// Member name or ID.
        member: String,
    },
    /// Update a member's peer URLs.
    #[command(after_help = "Example:\n  conclave member update d --peer-urls http://10.0.0.9:2380")]
    Update {
        /// Member name or ID.
        member: String,
        /// New peer URLs.
        #[arg(long, value_name = "URL")]
        peer_urls: String,
    },
}

pub(crate) async fn run(args: MemberArgs, global: Global) -> Result<u8, Failure> {
    let client = connect(&global)?;
    let members = client.members();
    let all = all(&members).await?;
    let (done, id) = match args.command.unwrap_or(MemberCommand::List) {
        MemberCommand::List => return list(&all, global.output),
        MemberCommand::Add {
            name,
            peer_urls,
            learner,
        } => {
            let added = add(&members, &all, &name, &peer_urls, learner).await?;
            return show_added(&all, added, global.output);
        }
        MemberCommand::Remove { member } => {
            let id = find(&all, &member)?;
            let warning = end_of_upgrade(&client, id).await;
            members.remove(id).await?;
            warning.inspect(|it| output::report_line(it));
            ("removed", id)
        }
        MemberCommand::Promote { member } => {
            let id = find(&all, &member)?;
            members.promote(id).await?;
            ("promoted", id)
        }
        MemberCommand::Update { member, peer_urls } => {
            let id = find(&all, &member)?;
            members.update(id, &peer_urls).await?;
            ("updated", id)
        }
    };
    match global.output {
        Format::Json => output::json(&json!({ "member_id": hex(id) }))?,
        Format::Table => output::text(&format!("{done} member {id:x}\n"))?,
    }
    Ok(0)
}

/// A warning, if only this member keeps the cluster from switching to a new apply version.
async fn end_of_upgrade(client: &Client, id: u64) -> Option<String> {
    let servers = client.status().await;
    let known = servers.iter().filter_map(|it| it.status.as_ref().ok());
    let status = known.max_by_key(|it| (it.apply_version, it.applied_index))?;
    // A member that has never started accepts 0, and may not count.
    let others = status.members.iter().filter(|it| it.id != id);
    let accepted = others.map(|it| it.apply_version_max).filter(|it| *it != 0);
    let (from, to) = (status.apply_version, accepted.min()?);
    (1..to).contains(&from).then(|| {
        format!(
            "no other member holds the upgrade, so this removal finishes the upgrade from apply \
             version {from} to {to}; a rollback now needs an earlier backup"
        )
    })
}

/// Lists the members, adding a troubleshooting hint on failure.
pub(crate) async fn all(members: &Members) -> Result<Vec<MemberInfo>, Failure> {
    members.list().await.map_err(|error| {
        let hint = match &error {
            Error::Unreachable { .. } => "; a majority must be up, see `conclave status`",
            Error::Server { reason, .. } if reason == "Unimplemented" => {
                "; this address does not serve clients: is it the peer port?"
            }
            _ => "",
        };
        let Failure { code, message } = error.into();
        Failure::new(code, message + hint)
    })
}

/// Validates the name and adds a member. Returns the member with its name filled in.
pub(crate) async fn add(
    members: &Members,
    all: &[MemberInfo],
    name: &str,
    url: &str,
    is_learner: bool,
) -> Result<MemberInfo, Failure> {
    check_name(name).map_err(|error| Failure::new(USAGE, plain(&error.to_string())))?;
    if all.iter().any(|member| member.name == name) {
        let message =
            format!("another member is named `{name}`: choose another name, or remove it");
        return Err(Failure::new(GENERAL, message));
    }
    let mut added = match is_learner {
        true => members.add_learner(url).await?,
        false => members.add(url).await?,
    };
    added.name = name.to_owned();
    Ok(added)
}

fn find(all: &[MemberInfo], given: &str) -> Result<u64, Failure> {
    let given = given.trim();
    let id = u64::from_str_radix(given, 16).ok();
    let is_meant = |it: &&MemberInfo| Some(it.id) == id || (it.name == given && !given.is_empty());
    let problem = match all.iter().filter(is_meant).collect::<Vec<_>>()[..] {
        [member] => return Ok(member.id),
        [] => "no member has",
        _ => "several members have",
    };
    let message = format!("{problem} the name or id `{given}`; see `conclave member list`");
    Err(Failure::new(GENERAL, plain(&message)))
}

fn list(all: &[MemberInfo], format: Format) -> Result<u8, Failure> {
    let row = |member: &MemberInfo| {
        let status = match (member.name.is_empty(), member.is_learner) {
            (true, true) => "unstarted learner",
            (true, false) => "unstarted",
            (false, true) => "learner",
            (false, false) => "started",
        };
        vec![
            hex(member.id),
            member.name.clone(),
            status.to_owned(),
            member.peer_urls.join(","),
            member.client_urls.join(","),
        ]
    };
    match format {
        Format::Json => {
            output::json(&json!({ "members": Value::from_iter(all.iter().map(described)) }))?
        }
        Format::Table => {
            let rows: Vec<_> = all.iter().map(row).collect();
            output::table(&["ID", "NAME", "STATUS", "PEER", "CLIENTS"], &rows)?;
        }
    }
    Ok(0)
}

/// Prints variables for an environment file or a shell.
fn show_added(others: &[MemberInfo], added: MemberInfo, format: Format) -> Result<u8, Failure> {
    let entry = |member: &MemberInfo| format!("{}={}", member.name, member.peer_urls.concat());
    let cluster = Vec::from_iter(others.iter().chain([&added]).map(entry)).join(",");
    if format == Format::Json {
        output::json(&json!({ "member": described(&added), "initial_cluster": cluster }))?;
        return Ok(0);
    }
    output::text(&format!("# added member {:x}; start it with\n", added.id))?;
    for (variable, value) in [
        ("NAME", &*added.name),
        ("INITIAL_CLUSTER", &cluster),
        ("INITIAL_CLUSTER_STATE", "existing"),
    ] {
        let quoted = plain(value).replace('\'', r"'\''");
        output::text(&format!("CONCLAVE_{variable}='{quoted}'\n"))?;
    }
    Ok(0)
}

fn described(member: &MemberInfo) -> Value {
    json!({
        "member_id": hex(member.id),
        "name": member.name,
        "peer_urls": member.peer_urls,
        "client_urls": member.client_urls,
        "is_learner": member.is_learner,
    })
}
