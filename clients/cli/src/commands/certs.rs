//! `conclave certs`: generates TLS certificates for a quick setup.

use std::{
    fs,
    path::{Path, PathBuf},
};

use clap::Args;
use conclave_tls::{
    Pair,
    issue::{Authority, SERVER_NAME, Subject},
};

use crate::common::{
    failure::{Failure, USAGE},
    output,
};

pub(crate) const HELP: &str = "\
One CA signs a certificate for all servers and one for a client. A second CA, in DIR/peer,
signs the peer certificate, so that a client cannot impersonate a member.
Existing CAs are reused: run the command again to add hosts or clients, or to renew
certificates. Earlier hosts are kept unless you remove server.pem first. Running servers
and clients reload the files automatically.

Members must connect to each other from one of the hosts. Behind NAT or a proxy, start
them with --peer-skip-client-san-verification.

Examples:
  conclave certs certs --hosts 10.0.0.1,10.0.0.2,10.0.0.3
  conclave certs certs --client alice        only a certificate for another client";

/// CAs are valid for longer, since a new one must be distributed to every client and server.
const CA_DAYS: u32 = 3_650;

#[derive(Debug, Args)]
pub(crate) struct CertsArgs {
    /// Output directory.
    #[arg(value_name = "DIR")]
    dir: PathBuf,
    /// Server hostnames and addresses, as dialed by clients and peers.
    #[arg(long, value_delimiter = ',', value_name = "A,B,C")]
    hosts: Vec<String>,
    /// Client name; used as the username with --client-cert-auth.
    #[arg(long, value_name = "NAME", default_value = "client")]
    client: String,
    /// Certificate validity period.
    #[arg(long, default_value_t = 365, value_parser = clap::value_parser!(u32).range(1..=36_500))]
    days: u32,
}

/// Paths of the generated files.
#[derive(Debug)]
pub(crate) struct Certificates {
    pub(crate) authority: PathBuf,
    server: Pair,
    pub(crate) client: Pair,
    peer_authority: PathBuf,
    member: Pair,
}

impl Certificates {
    /// The server's TLS flags and their files.
    pub(crate) fn flags(&self) -> [(&'static str, &Path); 6] {
        [
            ("--cert-file", &self.server.cert),
            ("--key-file", &self.server.key),
            ("--trusted-ca-file", &self.authority),
            ("--peer-cert-file", &self.member.cert),
            ("--peer-key-file", &self.member.key),
            ("--peer-trusted-ca-file", &self.peer_authority),
        ]
    }
}

pub(crate) fn run(args: &CertsArgs) -> Result<u8, Failure> {
    let exists = |name| pair(&args.dir, name).cert.exists();
    let had_one_ca = exists("server") && !exists("peer/ca");
    let files = make(&args.dir, &args.hosts, &args.client, args.days)?;
    output::text(&advice(&files, &args.hosts))?;
    if had_one_ca && exists("peer/ca") {
        output::text(
            "\nThe peer CA is new. A running cluster can keep its flags. To move it to the peer CA,\n\
             all members must first trust both CAs: see docs/operating/tls.md.\n",
        )?;
    }
    Ok(0)
}

/// Generates a client certificate and, if hosts are given, server and peer certificates.
pub(crate) fn make(
    dir: &Path,
    hosts: &[String],
    client: &str,
    days: u32,
) -> Result<Certificates, Failure> {
    check_client(dir, client)?;
    fs::create_dir_all(dir)?;
    let dir = fs::canonicalize(dir)?;
    let (ca, peer_ca) = (pair(&dir, "ca"), pair(&dir, "peer/ca"));
    let files = Certificates {
        authority: ca.cert.clone(),
        server: pair(&dir, "server"),
        client: pair(&dir, client),
        peer_authority: peer_ca.cert.clone(),
        member: pair(&dir, "peer/member"),
    };
    let open = |ca, name| Authority::open_or_create(ca, name, CA_DAYS.max(days));
    let issue = |ca: &Authority, name: &str, hosts: &[String], pair: &Pair| {
        ca.issue(&Subject { name, hosts, days }, pair)
            .map_err(usage_error)
    };
    let ca = open(&ca, "conclave").map_err(usage_error)?;
    if !hosts.is_empty() {
        fs::create_dir_all(dir.join("peer"))?;
        let peer_ca = open(&peer_ca, "conclave peers").map_err(usage_error)?;
        let hosts = all_hosts(hosts, &files.server);
        issue(&ca, SERVER_NAME, &hosts, &files.server)?;
        issue(&peer_ca, "member", &hosts, &files.member)?;
    }
    issue(&ca, client, &[], &files.client)?;
    Ok(files)
}

fn pair(dir: &Path, name: &str) -> Pair {
    Pair {
        cert: dir.join(format!("{name}.pem")),
        key: dir.join(format!("{name}-key.pem")),
    }
}

/// Rejects a client name whose files would collide with others: `a-key.pem` is both the key of `a`
/// and the certificate of `a-key`.
fn check_client(dir: &Path, client: &str) -> Result<(), Failure> {
    let Pair { cert, key } = pair(dir, client);
    let contains = |path, label| fs::read_to_string(path).is_ok_and(|text| text.contains(label));
    // Some file systems ignore case.
    let is_reserved = ["ca", "ca-key", "server", "server-key"].contains(&&*client.to_lowercase());
    let fault = if client.is_empty() || client.contains('/') || client.starts_with('.') {
        "is not a valid file name"
    } else if client == "member" {
        "is the name in the peer certificate; choose another name"
    } else if is_reserved || contains(cert, "PRIVATE KEY-") || contains(key, "CERTIFICATE-") {
        "would overwrite a file of another certificate; choose another name"
    } else {
        return Ok(());
    };
    Err(Failure::new(USAGE, format!("--client `{client}` {fault}")))
}

/// The given hosts, those of the existing certificate, and the loopback addresses.
fn all_hosts(given: &[String], existing: &Pair) -> Vec<String> {
    let mut all = given.to_vec();
    let local = ["localhost", "127.0.0.1", "::1"].map(str::to_owned);
    for host in existing.hosts().into_iter().chain(local) {
        if !all.contains(&host) {
            all.push(host);
        }
    }
    all
}

fn usage_error(error: conclave_tls::Error) -> Failure {
    Failure::new(USAGE, error.to_string())
}

fn advice(files: &Certificates, hosts: &[String]) -> String {
    let ca = files.authority.display();
    let client = &files.client;
    let all = files.server.hosts().join(", ");
    let flags = files
        .flags()
        .map(|(flag, file)| format!("{flag} {}", file.display()));
    let (for_clients, for_peers) = (flags[..3].join(" "), flags[3..].join(" "));
    let servers = format!(
        "The server certificate is valid for {all}.\n\n\
         Give each server these flags, and https:// in all its URLs:\n  \
         {for_clients} \\\n  \
         {for_peers}\n\n"
    );
    let endpoint = hosts.first().map_or("HOST", String::as_str);
    let clients = format!(
        "Clients:\n  export CONCLAVE_CACERT={ca}\n  export CONCLAVE_CERT={}\n  \
         export CONCLAVE_KEY={}\n  conclave status --endpoints https://{endpoint}:2379\n\n\
         Keep each ca-key.pem secret: whoever has it can issue certificates.\n",
        client.cert.display(),
        client.key.display()
    );
    if hosts.is_empty() {
        clients
    } else {
        servers + &clients
    }
}
