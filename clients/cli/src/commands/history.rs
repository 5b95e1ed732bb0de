//! `conclave history`: what happened, and who did it.

mod caveats;
mod show;

use std::{ffi::OsString, os::unix::ffi::OsStringExt as _, time::SystemTime};

use clap::{Args, Subcommand, builder::RangedU64ValueParser};
use conclave_client::{HistoryQuery, HistorySubject as Subject};

use crate::common::{
    connect::connect,
    date::{self, Span},
    failure::{Failure, USAGE},
    flags,
    global::Global,
    output,
};

pub(crate) const HELP: &str = "\
Prints the newest events, oldest first. Routine work has none: a lock that is released within a
second, or a job that succeeds at once. Users see only what they may read. Notes on stderr say
what the history does not know, such as the time between a backup and its restore.

TIME is a time of day such as 03:12 (the latest one, in the local zone), a date such as
`2026-12-24 03:12 UTC`, or how long ago, such as 8h.

Examples:
  conclave history lock deploy --at 03:12    who held it during that minute
  conclave history job 4711                  why its attempts failed, and where
  conclave history schedule nightly          its runs, and how their jobs ended
  conclave history --calls --since 12h       who changed or deleted what";

#[derive(Debug, Args)]
pub(crate) struct HistoryArgs {
    #[command(subcommand)]
    about: Option<About>,
    /// Only events in this day, hour, minute or second, and grants that were held then.
    #[arg(long, global = true, value_name = "TIME", value_parser = date::parse_past, conflicts_with_all = ["since", "until"])]
    at: Option<Span>,
    /// Only events from this time on.
    #[arg(long, global = true, value_name = "TIME", value_parser = date::parse_past)]
    since: Option<Span>,
    /// Only events up to this time.
    #[arg(long, global = true, value_name = "TIME", value_parser = date::parse_past)]
    until: Option<Span>,
    /// Only what this user's calls caused.
    #[arg(long, global = true, value_name = "USER", value_parser = name)]
    by: Option<String>,
    /// Only administrative and destructive calls.
    #[arg(long, global = true)]
    calls: bool,
    /// Maximum number of events.
    #[arg(short = 'n', long, global = true, default_value_t = 50, value_name = "N", value_parser = flags::positive)]
    limit: u32,
}

#[derive(Debug, Subcommand)]
enum About {
    /// Who held a lock, and why each grant ended.
    Lock(Name),
    /// The terms of an election.
    Election(Name),
    /// The failed attempts of a job and how it ended, even after it is gone.
    Job {
        /// The job's number.
        #[arg(value_parser = RangedU64ValueParser::<u64>::new().range(1..))]
        number: u64,
    },
    /// The failures in a queue, and who changed it.
    Queue(Name),
    /// The runs of a schedule, and how their jobs ended.
    Schedule(Name),
    /// How a session ended, with its grants and failed attempts.
    Session {
        /// Its ID, in hex; by default all that expired or were revoked.
        id: Option<String>,
    },
    /// Who deleted ranges of keys, or several keys at once.
    Keys {
        /// Only deletes that overlap this prefix.
        #[arg(value_parser = flags::bytes())]
        prefix: Option<OsString>,
    },
    /// Who changed a user.
    User(Name),
    /// Who changed a role.
    Role(Name),
    /// Who added and removed members.
    Members,
}

#[derive(Debug, Args)]
struct Name {
    /// Its name; by default all.
    #[arg(value_parser = name)]
    name: Option<String>,
}

/// An unset shell variable must not select everything.
fn name(word: &str) -> Result<String, &'static str> {
    let Ok(name) = flags::text(word);
    Some(name)
        .filter(|it| !it.is_empty())
        .ok_or("must not be empty")
}

pub(crate) async fn run(args: HistoryArgs, global: Global) -> Result<u8, Failure> {
    let query = query(&args)?;
    let client = connect(&global)?;
    let history = client.history(query, args.limit as usize).await?;
    let is_grants = matches!(args.about, Some(About::Lock(_) | About::Election(_)));
    show::events(&history, is_grants, global.output)?;
    if let Some(until) = args.at.or(args.until).filter(|_| history.events.is_empty()) {
        output::report_line(&format!(
            "that time is {}",
            date::show(date::ms(until.first))
        ));
    }
    for caveat in caveats::of(&history, &args) {
        output::report_line(&caveat);
    }
    Ok(0)
}

impl HistoryArgs {
    /// The first and the last time that it asks about.
    fn interval(&self) -> (Option<SystemTime>, Option<SystemTime>) {
        let since = self.at.or(self.since).map(|it| it.first);
        (since, self.at.or(self.until).map(|it| it.last))
    }
}

fn query(args: &HistoryArgs) -> Result<HistoryQuery, Failure> {
    let mut query = args
        .about
        .as_ref()
        .map_or_else(HistoryQuery::default, about);
    let (since, until) = args.interval();
    if let Some((since, until)) = since.zip(until).filter(|(since, until)| since > until) {
        let [since, until] = [since, until].map(|it| date::show(date::ms(it)));
        return Err(Failure::new(
            USAGE,
            format!("--since ({since}) is after --until ({until})"),
        ));
    }
    query = since.into_iter().fold(query, HistoryQuery::since);
    query = until.into_iter().fold(query, HistoryQuery::until);
    query = args.by.iter().fold(query, HistoryQuery::by);
    Ok(if args.calls {
        query.calls_only()
    } else {
        query
    })
}

fn about(about: &About) -> HistoryQuery {
    let all = HistoryQuery::default();
    let (subject, name) = match about {
        About::Job { number } => return all.job(*number),
        About::Keys { prefix } => {
            return all.about(Subject::Keys, prefix.clone().unwrap_or_default().into_vec());
        }
        About::Lock(it) => (Subject::Lock, &it.name),
        About::Election(it) => (Subject::Election, &it.name),
        About::Queue(it) => (Subject::Queue, &it.name),
        About::Schedule(it) => (Subject::Schedule, &it.name),
        About::Session { id } => (Subject::Session, id),
        About::User(it) => (Subject::User, &it.name),
        About::Role(it) => (Subject::Role, &it.name),
        About::Members => (Subject::Member, &None),
    };
    all.about(subject, name.clone().unwrap_or_default())
}
