//! `conclave postgres`: prints the schema, and runs the relay.

use std::{
    env,
    io::{self, IsTerminal as _},
    mem,
    net::SocketAddr,
    path::PathBuf,
    time::Duration,
};

use clap::{Args, Subcommand};
use conclave_client::Client;
use conclave_postgres::{Error, Relay, SCHEMA_VERSION, UrlSource, adopt, schema_since};
use conclave_server::server::is_missing;
use tokio::{net::TcpListener, time::sleep};

use crate::common::{
    connect::{connect, signals_after_prompt},
    duration,
    failure::{Failure, GENERAL, USAGE},
    global::Global,
    namespace, output,
};

const URL_VARIABLE: &str = "CONCLAVE_POSTGRES_URL";
const FILE_PAUSE: Duration = Duration::from_secs(1);

const SCHEMA_HELP: &str = "\
The SQL is one statement, which changes nothing if the schema is installed. A migration tool must not
split it at its semicolons. For goose, which does, docs/operating/relay.md has the setting.

Example:
  conclave postgres schema | psql --single-transaction -v ON_ERROR_STOP=1 shop";

const RELAY_HELP: &str = "\
The database's URL comes from --url-file, or else from CONCLAVE_POSTGRES_URL. Of several relays for
one database, one is active and the others stand by. A wrong setting ends the relay at its start.
After that, it outlasts all failures until SIGTERM or SIGINT.

Example:
  CONCLAVE_POSTGRES_URL=postgres://relay@localhost/shop conclave postgres relay";

const ADOPT_HELP: &str = "\
Run it after a cluster has been founded anew, or restored on other machines, and for a copy of a
database. The URL is given as for the relay, but must be that of the schema's owner. Stop the other
cluster's relays first: one that is still running notices only within a minute.

Example:
  CONCLAVE_POSTGRES_URL=postgres://owner@localhost/shop conclave postgres adopt";

#[derive(Debug, Args)]
pub(crate) struct PostgresArgs {
    #[command(subcommand)]
    what: PostgresCommand,
}

#[derive(Debug, Subcommand)]
enum PostgresCommand {
    /// Print the SQL that installs conclave.enqueue and conclave.fence.
    #[command(after_help = SCHEMA_HELP)]
    Schema {
        /// Print only the changes since this version of the schema.
        #[arg(long, value_name = "VERSION")]
        from: Option<usize>,
    },
    /// Move the jobs that transactions have committed to their queues.
    #[command(after_help = RELAY_HELP)]
    Relay(RelayArgs),
    /// Make a database's jobs go to this cluster, instead of the one whose relay came first.
    #[command(after_help = ADOPT_HELP)]
    Adopt(UrlArgs),
}

#[derive(Debug, Args)]
struct UrlArgs {
    /// A file with the database's URL. It is read again for each connection, and so every minute.
    #[arg(long, value_name = "FILE")]
    url_file: Option<PathBuf>,
    /// Catches a URL, which clap's error would quote with its password.
    #[arg(hide = true)]
    misplaced: Vec<String>,
}

#[derive(Debug, Args)]
struct RelayArgs {
    #[command(flatten)]
    url: UrlArgs,
    /// How often to look for jobs while there are none: 1ms to 1m.
    #[arg(long, default_value = "50ms", value_parser = parse_interval, value_name = "TIME")]
    poll: Duration,
    /// How long a standby waits if this relay dies: 500ms to 24h.
    #[arg(long, default_value = "10s", value_parser = duration::parse_hold, value_name = "TIME")]
    ttl: Duration,
    /// Serve /metrics at this IP address and port, such as 127.0.0.1:2382.
    #[arg(long, value_name = "ADDRESS")]
    listen_metrics: Option<SocketAddr>,
    /// Do not exit for a wrong setting, such as a schema or a user that does not exist yet.
    #[arg(long)]
    keep_trying: bool,
    /// How long a connection to the database is used. Tests shorten it.
    #[arg(long, hide = true, value_parser = parse_interval)]
    connection_lifetime: Option<Duration>,
}

pub(crate) async fn run(args: PostgresArgs, global: Global) -> Result<u8, Failure> {
    match args.what {
        PostgresCommand::Schema { from } => print_schema(from.unwrap_or(0))?,
        PostgresCommand::Relay(args) => relay(args, &global).await?,
        PostgresCommand::Adopt(args) => {
            let url = url_source(&args)?;
            adopt(&connect(&global)?, &url).await.map_err(failure)?;
            output::text("the jobs of this database now go to this cluster\n")?;
        }
    }
    Ok(0)
}

fn print_schema(from: usize) -> Result<(), Failure> {
    let unknown = format!("--from {from}: the newest version of the schema is {SCHEMA_VERSION}");
    let sql = schema_since(from).ok_or_else(|| Failure::new(USAGE, unknown))?;
    Ok(output::text(&sql)?)
}

async fn relay(args: RelayArgs, global: &Global) -> Result<(), Failure> {
    namespace::forbid("job queues are cluster-wide")?;
    let url = url_source(&args.url)?;
    tracing_subscriber::fmt()
        .with_writer(io::stderr)
        .with_ansi(io::stderr().is_terminal())
        .with_target(false)
        .init();
    let mut signals = signals_after_prompt(global)?;
    let client = tokio::select! {
        connected = connect_when_files_exist(global, args.keep_trying) => connected?,
        _ = signals.end() => return Ok(()),
    };
    let relay = Relay {
        url,
        client,
        poll: args.poll,
        ttl: args.ttl,
        keep_trying: args.keep_trying,
        metrics_listener: match args.listen_metrics {
            Some(address) => Some(TcpListener::bind(address).await.map_err(|error| {
                Failure::new(GENERAL, format!("cannot listen on {address}: {error}"))
            })?),
            None => None,
        },
    };
    let lifetime = args
        .connection_lifetime
        .unwrap_or(Relay::CONNECTION_LIFETIME);
    relay.run(lifetime, signals.end()).await.map_err(failure)
}

fn failure(error: Error) -> Failure {
    match error {
        Error::Conclave(error) => error.into(),
        Error::Url(_) => Failure::new(USAGE, error.to_string()),
        _ => Failure::new(GENERAL, error.to_string()),
    }
}

/// If `waits`, this waits for the token and the certificates, which another program may write after
/// this one's start.
async fn connect_when_files_exist(global: &Global, waits: bool) -> Result<Client, Failure> {
    let mut is_logged = false;
    loop {
        // A file may also appear right after the attempt.
        let lacked_file = lacks_file(global);
        match connect(global) {
            Err(error) if waits && (lacked_file || lacks_file(global)) => {
                if !mem::replace(&mut is_logged, true) {
                    tracing::warn!(%error, "not relaying; retrying");
                }
                sleep(FILE_PAUSE).await;
            }
            connected => return connected,
        }
    }
}

fn lacks_file(global: &Global) -> bool {
    let files = global.access.files().into_iter();
    let mut paths = files.filter_map(|(_, file)| file.filter(|it| !it.is_empty()));
    paths.any(|path| is_missing(path.as_ref()))
}

fn url_source(args: &UrlArgs) -> Result<UrlSource, Failure> {
    let problem = match (&args.url_file, env::var(URL_VARIABLE)) {
        _ if !args.misplaced.is_empty() => "this command takes no arguments",
        (Some(path), _) if path.to_string_lossy().contains("://") => "--url-file takes no URL",
        (Some(path), _) if path.exists() && !path.is_file() => {
            "--url-file needs a regular file, since it is read repeatedly"
        }
        (Some(path), _) => return Ok(UrlSource::File(path.clone())),
        (None, Ok(url)) if !url.is_empty() => return Ok(UrlSource::Text(url)),
        (None, _) => "no database is given",
    };
    let advice = format!("put the URL into {URL_VARIABLE}, or into a file for --url-file");
    Err(Failure::new(USAGE, format!("{problem}; {advice}")))
}

fn parse_interval(text: &str) -> Result<Duration, String> {
    let interval = duration::parse(text)?;
    match interval.as_millis() {
        1..=60_000 => Ok(interval),
        _ => Err("must be 1ms to 1m".to_owned()),
    }
}
