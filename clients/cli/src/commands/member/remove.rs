//! `conclave member remove`: removes members one by one, in an order that keeps a majority.

use clap::Args;
use conclave_client::{Client, Error, MemberInfo, ServerStatus};
use serde_json::json;

use super::{
    absence::{self, Verdict},
    all, find, has_name_or_id,
};
use crate::common::{
    connect::connect,
    failure::{Failure, GENERAL},
    global::Global,
    output::{self, Format, hex},
};

pub(super) const HELP: &str = "\
Members that are down are removed first. A majority of the remaining voters must be up.

Removing the only member that holds an upgrade finishes the upgrade. To keep the way back, first
restart another member with --hold-upgrade.

Examples:
  conclave member remove c
  conclave member remove --if-present d e       for a script, which can run it repeatedly";

/// How often a removal is repeated if its outcome is unknown.
const RETRIES: usize = 2;

#[derive(Clone, Debug, Args)]
pub(super) struct RemoveArgs {
    /// Member names or IDs.
    #[arg(required = true)]
    member: Vec<String>,
    /// Skip those that are not members. Also succeed if nothing listens at the endpoints, or if the
    /// members cannot be listed and no responding server counts any of them as a voter.
    #[arg(long)]
    if_present: bool,
    /// If the members cannot be listed, only warn, unless a ready server counts one of these as a voter.
    #[arg(long, requires = "if_present")]
    force: bool,
}

pub(super) async fn run(args: &RemoveArgs, global: &Global) -> Result<u8, Failure> {
    let mut removed = Vec::new();
    for id in plan(args, global).await? {
        remove(id, global).await?;
        removed.push(hex(id));
        if global.output == Format::Table {
            output::text(&format!("removed member {id:x}\n"))?;
        }
    }
    match global.output {
        Format::Json => output::json(&json!({ "member_id": removed.last(), "removed": removed }))?,
        Format::Table if removed.is_empty() => output::text("removed no member\n")?,
        Format::Table => {}
    }
    Ok(0)
}

/// The IDs to remove, in order.
async fn plan(args: &RemoveArgs, global: &Global) -> Result<Vec<u64>, Failure> {
    let nothing = |reason: &str| {
        output::report_line(reason);
        Ok(Vec::new())
    };
    if args.if_present && absence::has_no_servers(global).await? {
        return nothing("no server listens at the endpoints");
    }
    let failure = match Survey::take(global).await {
        Err(failure) if args.if_present => failure,
        survey => return survey?.order(args),
    };
    match absence::judge(&args.member, global)
        .await
        .unwrap_or(Verdict::Unknown)
    {
        Verdict::NoVoters => nothing(&format!(
            "no server counts any of these as a voter; ignoring this: {failure}"
        )),
        Verdict::Unknown if args.force => {
            nothing(&format!("ignored because of --force: {failure}"))
        }
        Verdict::Unknown => {
            let message = format!("these may still be voters (--force ignores that): {failure}");
            Err(Failure::new(failure.code, message))
        }
        Verdict::Serving => Err(failure),
    }
}

/// The members, and what the endpoints report about them.
struct Survey {
    members: Vec<MemberInfo>,
    /// The names of the members to which no ready endpoint is connected.
    down: Vec<String>,
    servers: Vec<ServerStatus>,
}

impl Survey {
    async fn take(global: &Global) -> Result<Self, Failure> {
        let client = connect(global)?;
        let mut members = all(&client.members()).await?;
        let (servers, mut ready) = tokio::join!(client.status(), client.readiness());
        // Only a status has the name of a member that is still catching up.
        let described = servers
            .iter()
            .flat_map(|it| &it.status)
            .flat_map(|it| &it.members);
        for described in described {
            let is_unnamed = |it: &&mut MemberInfo| it.id == described.id && it.name.is_empty();
            if let Some(member) = members.iter_mut().find(is_unnamed) {
                member.name.clone_from(&described.name);
            }
        }
        ready.retain(|it| it.result.is_ok());
        let mut down = ready.pop().map(|it| it.missing_members).unwrap_or_default();
        down.retain(|name| ready.iter().all(|it| it.missing_members.contains(name)));
        Ok(Self {
            members,
            down,
            servers,
        })
    }

    fn order(&self, args: &RemoveArgs) -> Result<Vec<u64>, Failure> {
        let is_member = |given: &str| self.members.iter().any(|it| has_name_or_id(it, given));
        let given = args
            .member
            .iter()
            .filter(|it| !args.if_present || is_member(it));
        let ids: Vec<u64> = given
            .map(|it| find(&self.members, it))
            .collect::<Result<_, _>>()?;
        let (mut leaving, mut staying): (Vec<&MemberInfo>, Vec<&MemberInfo>) =
            self.members.iter().partition(|it| ids.contains(&it.id));

        // The leader checks each removal, but might refuse only the last one.
        staying.retain(|it| !it.is_learner && !it.client_urls.is_empty());
        let up = staying.iter().filter(|it| self.is_up(it)).count();
        let voters = staying.len();
        if leaving.len() > 1 && up * 2 <= voters {
            let message =
                format!("no majority would remain: {up} of the {voters} other voters are up");
            return Err(Failure::new(GENERAL, message));
        }
        leaving.sort_by_key(|it| self.importance(it));
        Ok(leaving.iter().map(|it| it.id).collect())
    }

    fn is_up(&self, member: &MemberInfo) -> bool {
        !self.down.contains(&member.name)
    }

    /// Later removals need a majority and an endpoint. A leader that goes last hands over only once.
    fn importance(&self, member: &MemberInfo) -> [bool; 3] {
        let statuses = self.servers.iter().flat_map(|it| &it.status);
        let mut headers = statuses.flat_map(|it| &it.header);
        let is_endpoint = headers.clone().any(|it| it.member_id == member.id);
        let leads = headers.any(|it| it.leader_id == member.id);
        [self.is_up(member), is_endpoint, leads]
    }
}

async fn remove(id: u64, global: &Global) -> Result<(), Failure> {
    // A new client, since the last one may be connected to a member that was just removed.
    let client = connect(global)?;
    let members = client.members();
    let warning = end_of_upgrade(&client, id).await;
    let is_gone = async || Ok::<_, Error>(members.list().await?.iter().all(|it| it.id != id));
    let mut errors: Vec<Error> = Vec::new();
    // If the list fails after an attempt, that attempt's error says what may have happened.
    while !is_gone()
        .await
        .map_err(|error| errors.pop().unwrap_or(error))?
    {
        match members.remove(id).await {
            Ok(()) => break,
            Err(error) if error.is_retryable() && errors.len() < RETRIES => errors.push(error),
            Err(error) => return Err(error.into()),
        }
    }
    warning.inspect(|it| output::report_line(it));
    Ok(())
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
