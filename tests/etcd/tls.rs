//! Presents the same certificates to etcd 3.7 and to Conclave. Both must accept the same ones, as
//! the same user. The client is `curl`, which also sends certificates that Go would not load.

use std::{fs, path::Path, process::Command};

use conclave_harness::{Directory, Process, conclave, conclave_at};
use conclave_testkit::{ServerFlags, free_ports, in_repository, lacks, ready};

use crate::certificate_shapes::{CA, chains, generate};

/// Older etcd versions are built with a Go version that has different certificate rules.
const TOOLS: &str = "target/tools/etcd-3.7";
/// Shapes that Conclave may reject although etcd accepts them, with the advice that it must log.
const STRICTER: [(&str, &str); 3] = [
    ("key:rsa:1024", "RSA with 2048"),
    ("requireExplicitPolicy", "explicit policy; reissue it"),
    ("policyMappings", "anyPolicy; reissue it"),
];
/// Lets curl present weak certificates.
const OPENSSL_CONF: &str = "openssl_conf=a\n[a]\nssl_conf=b\n[b]\nsystem_default=c\n[c]\nCipherString=DEFAULT:@SECLEVEL=0\n";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Verdict {
    Rejected,
    /// The connection is accepted, but the call is not allowed.
    Connected,
    Served,
}

struct Server {
    process: Process,
    client_port: u16,
    peer_port: u16,
}

impl Server {
    async fn start(mut command: Command, directory: &Path, flags: &str) -> Self {
        let [client_port, peer_port, metrics] = free_ports(3)[..] else {
            unreachable!()
        };
        let [client, peer] = [client_port, peer_port].map(|it| format!("https://127.0.0.1:{it}"));
        let data_dir = directory.join(format!("data-{client_port}"));
        ServerFlags::new("n", data_dir, &client, &peer).add_to(&mut command);
        let line = format!(
            "--listen-metrics-urls http://127.0.0.1:{metrics} --client-cert-auth \
             --cert-file own.pem --key-file own.key --trusted-ca-file ca.pem \
             --peer-cert-file own.pem --peer-key-file own.key --peer-trusted-ca-file ca.pem {flags}"
        );
        command.current_dir(directory).args(line.split_whitespace());
        let process = Process::start(directory, &mut command);
        ready(metrics).await;
        Self {
            process,
            client_port,
            peer_port,
        }
    }

    async fn enable_users(&self, directory: &Path) {
        for line in [
            "user add root --no-password",
            "user add svc_ü --no-password",
            "user grant-role root root",
            "user grant-role svc_ü root",
            "auth enable",
        ] {
            let port = self.client_port;
            let line = format!(
                "--endpoints https://127.0.0.1:{port} --cacert own-0.pem --cert own.pem --key own.key {line}"
            );
            let mut command = conclave_at(&in_repository(TOOLS).join("etcdctl"));
            command.current_dir(directory).args(line.split(' '));
            let ended = Process::start(directory, &mut command).ended().await;
            assert_eq!(ended.code, 0, "{ended:?}");
        }
    }
}

/// Both servers, and a certificate of each shape.
struct Comparison {
    etcd: Server,
    conclave: Server,
    shapes: Vec<String>,
    directory: Directory,
}

impl Comparison {
    /// `None` if a tool is missing.
    async fn start(shapes: Vec<String>, flags: &str) -> Option<Self> {
        let etcd = in_repository(TOOLS).join("etcd");
        if [etcd.to_str().unwrap(), "openssl", "curl"]
            .into_iter()
            .any(lacks)
        {
            return None;
        }
        let directory = Directory::new("certificate-shapes");
        let path = directory.path();
        let own = format!("trusted {CA} > subjectAltName=IP:127.0.0.1");
        let mut trusted = generate(path, "own", &own);
        for (number, shape) in shapes.iter().enumerate() {
            trusted += &generate(path, &number.to_string(), shape);
        }
        fs::write(path.join("ca.pem"), trusted).unwrap();
        fs::write(path.join("openssl.cnf"), OPENSSL_CONF).unwrap();
        fs::write(path.join("empty-message"), [0; 5]).unwrap();
        let mut serve = conclave();
        serve.arg("serve");
        Some(Self {
            etcd: Server::start(conclave_at(&etcd), path, flags).await,
            conclave: Server::start(serve, path, flags).await,
            shapes,
            directory,
        })
    }

    /// Makes a gRPC call that needs the role `root`.
    fn present(&self, number: usize, port: u16, options: &str) -> Verdict {
        // etcd's peer port offers HTTP/2, but speaks only HTTP/1.
        let alpn = if port == self.etcd.peer_port {
            "--no-alpn"
        } else {
            ""
        };
        let line = format!(
            "-q {alpn} -s -m 30 --noproxy * -D - -o /dev/null --cacert own-0.pem --cert {number}.pem \
             --key {number}.key -H content-type:application/grpc -H te:trailers {options} \
             --data-binary @empty-message https://127.0.0.1:{port}/etcdserverpb.Auth/UserList"
        );
        let mut curl = Command::new("curl");
        curl.current_dir(self.directory.path())
            .env("OPENSSL_CONF", "openssl.cnf");
        let output = curl.args(line.split_whitespace()).output().unwrap();
        assert_ne!(output.status.code(), Some(58), "curl cannot load {number}");
        match String::from_utf8_lossy(&output.stdout) {
            headers if headers.contains("grpc-status: 0") => Verdict::Served,
            headers if headers.starts_with("HTTP/") => Verdict::Connected,
            // A server that responds before it has read the body resets the HTTP/2 stream.
            _ if output.status.code() == Some(92) => Verdict::Connected,
            _ => Verdict::Rejected,
        }
    }

    /// Asserts that the servers agree, and that each of the `expected` verdicts occurs.
    fn compare(&self, port: fn(&Server) -> u16, options: &str, expected: &[Verdict]) {
        let (mut differences, mut seen) = (Vec::new(), Vec::new());
        for (number, shape) in self.shapes.iter().enumerate() {
            let [theirs, ours] =
                [&self.etcd, &self.conclave].map(|it| self.present(number, port(it), options));
            let is_known = STRICTER.iter().any(|(word, _)| shape.contains(word));
            if theirs != ours && !(is_known && ours == Verdict::Rejected) {
                differences.push(format!("{number} `{shape}`: etcd {theirs:?}, we {ours:?}"));
            }
            seen.push(theirs);
        }
        assert!(differences.is_empty(), "{options}: {differences:#?}");
        assert!(expected.iter().all(|it| seen.contains(it)), "{seen:?}");
    }
}

/// Returns one shape per SAN in `words`, and one with `m0.etcd` only as its common name.
fn with_alternative_names(words: &str) -> Vec<String> {
    let leaves = words.split(' ').map(|it| format!("subjectAltName={it}"));
    let leaves = leaves.chain(["/CN=m0.etcd".to_owned()]);
    leaves.map(|it| format!("trusted {CA} > {it}")).collect()
}

#[tokio::test]
#[ignore = ".ci/run etcd_tls"]
async fn the_same_chains_are_accepted_as_the_same_users() {
    let Some(both) = Comparison::start(chains(), "").await else {
        return;
    };
    for server in [&both.etcd, &both.conclave] {
        server.enable_users(both.directory.path()).await;
    }
    for version in ["--tlsv1.3", "--tls-max 1.2"] {
        let all = [Verdict::Rejected, Verdict::Connected, Verdict::Served];
        both.compare(|it| it.client_port, version, &all);
    }
    let log = both.conclave.process.stderr();
    for (_, advice) in STRICTER {
        assert!(log.contains(advice), "{advice}");
    }
}

#[tokio::test]
#[ignore = ".ci/run etcd_tls"]
async fn the_same_names_match_an_allowed_hostname() {
    let shapes = with_alternative_names(
        "DNS:m0.etcd DNS:M0.ETCD DNS:m0.etcd. DNS:*.etcd DNS:*.etcd. DNS:m*.etcd DNS:m0.* DNS:*.* \
         DNS:* DNS:*. DNS:etcd DNS:*.m0.etcd DNS:*.svc DNS:*.b.svc DNS:a_1.b.svc DNS:*.any DNS:a.any \
         DNS:-,DNS:m0.etcd IP:127.0.0.9 IP:::ffff:127.0.0.9 DNS:127.0.0.9 URI:x://m0.etcd",
    );
    let flags = "--client-cert-allowed-hostname m0.etcd,a_1.b.svc,single,*.any,127.0.0.9";
    if let Some(both) = Comparison::start(shapes, flags).await {
        both.compare(
            |it| it.client_port,
            "",
            &[Verdict::Rejected, Verdict::Served],
        );
    }
}

#[tokio::test]
#[ignore = ".ci/run etcd_tls"]
async fn the_same_peers_are_accepted() {
    // Only names that resolve without a DNS server.
    let mut shapes = with_alternative_names(
        "IP:127.0.0.1 IP:127.0.0.9 IP:::1 IP:::ffff:127.0.0.1 IP:127.0.0.9,IP:127.0.0.1 \
         DNS:localhost IP:127.0.0.9,DNS:localhost DNS:*.etcd DNS:127.0.0.1 URI:x://a email:a@b",
    );
    for leaf in [
        "/CN=root/CN=a",
        "/CN=a/CN=root",
        "extendedKeyUsage=serverAuth",
        "/O=conclave/CN=server subjectAltName=IP:127.0.0.9",
    ] {
        shapes.push(format!("trusted {CA} > {leaf}"));
    }
    for flags in [
        "",
        "--peer-skip-client-san-verification",
        "--peer-cert-allowed-cn root",
    ] {
        if let Some(both) = Comparison::start(shapes.clone(), flags).await {
            both.compare(
                |it| it.peer_port,
                "",
                &[Verdict::Rejected, Verdict::Connected],
            );
        }
    }
}
