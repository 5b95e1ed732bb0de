//! `conclave member`: manages cluster membership.

mod absence;
mod remove;

use clap::{Args, Subcommand};
use conclave_client::{Error, MemberInfo, Members};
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
    /// Remove members permanently. A leader transfers leadership first.
    #[command(after_help = remove::HELP)]
    Remove(remove::RemoveArgs),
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
    let listed = async || {
        let members = connect(&global)?.members();
        all(&members).await.map(|all| (members, all))
    };
    let (done, id) = match args.command.unwrap_or(MemberCommand::List) {
        MemberCommand::List => return list(&listed().await?.1, global.output),
        MemberCommand::Add {
            name,
            peer_urls,
            learner,
        } => {
            let (members, all) = listed().await?;
            let added = add(&members, &all, &name, &peer_urls, learner).await?;
            return show_added(&all, added, global.output);
        }
        MemberCommand::Remove(args) => return remove::run(&args, &global).await,
        MemberCommand::Promote { member } => {
            let (members, all) = listed().await?;
            let id = find(&all, &member)?;
            members.promote(id).await?;
            ("promoted", id)
        }
        MemberCommand::Update { member, peer_urls } => {
            let (members, all) = listed().await?;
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

/// Lists the members, adding a troubleshooting hint on failure.
pub(crate) async fn all(members: &Members) -> Result<Vec<MemberInfo>, Failure> {
    members.list().await.map_err(|error| {
        let hint = match &error {
            Error::Unreachable { .. } => "; a majority must be up, see `conclave status`",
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
    let mut added = if is_learner {
        members.add_learner(url).await?
    } else {
        members.add(url).await?
    };
    added.name = name.to_owned();
    Ok(added)
}

fn has_name_or_id(member: &MemberInfo, given: &str) -> bool {
    let given = given.trim();
    u64::from_str_radix(given, 16) == Ok(member.id) || (member.name == given && !given.is_empty())
}

fn find(all: &[MemberInfo], given: &str) -> Result<u64, Failure> {
    let is_meant = |it: &&MemberInfo| has_name_or_id(it, given);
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
