//! Tests TLS handshakes over real sockets, with valid certificates and many kinds of invalid ones.

#![expect(clippy::unwrap_used, reason = "tests panic on unexpected errors")]

use std::{
    fs,
    path::{Path, PathBuf},
    sync::Arc,
};

use conclave_tls::{Acceptor, Connector, Pair, Protocol, Servers, Stream, Trust, Version, explain};
use rcgen::{
    BasicConstraints, CertificateParams, DistinguishedName, DnType, ExtendedKeyUsagePurpose, IsCa,
    Issuer, KeyPair, SerialNumber, date_time_ymd,
};
use rustls::{
    ClientConfig, HandshakeKind, RootCertStore, ServerConfig, SupportedProtocolVersion,
    crypto::aws_lc_rs::{default_provider, sign::any_supported_type},
    pki_types::{CertificateDer, PrivateKeyDer, pem::PemObject as _},
    sign::{CertifiedKey, SingleCertAndKey},
};
use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _},
    net::{TcpListener, TcpStream},
};
use tokio_rustls::{TlsAcceptor, TlsConnector};

/// A version 1 CRL, the default of `openssl ca -gencrl`. It revokes serial 42 of the CA `revokes`.
const REVOKED: &str = "-----BEGIN X509 CRL-----
MIG+MGcwCgYIKoZIzj0EAwIwJTERMA8GA1UECgwIY29uY2xhdmUxEDAOBgNVBAMM
B3Jldm9rZXMXDTI2MTIyMzE5NTIzMFoXDTI2MTIyNDE5NTIzMFowFDASAgEqFw0y
NjAxMDEwMDAwMDBaMAoGCCqGSM49BAMCA0cAMEQCICzJ8Titm/ghrpXpyJlosWHQ
YEcaipc0uNXXYT1VtQxXAiBSD0M53JL9RJRkC6fUSXzffwTv2AjrixAwgA+360Zi
Ug==
-----END X509 CRL-----
";

/// A temporary directory for one test.
struct Files(conclave_testkit::Scratch);

impl Files {
    fn new() -> Self {
        Self(conclave_testkit::Scratch::new("tls"))
    }

    fn write(&self, name: &str, text: &str) -> PathBuf {
        let path = self.0.join(name);
        fs::write(&path, text).unwrap();
        path
    }

    /// Writes a certificate for localhost with this common name, signed by `authority`.
    fn signed(
        &self,
        authority: &Authority,
        name: &str,
        change: impl FnOnce(&mut CertificateParams),
    ) -> Pair {
        let key = KeyPair::generate().unwrap();
        let mut params = params(name);
        change(&mut params);
        let certificate = params.signed_by(&key, &authority.issuer).unwrap();
        Pair {
            cert: self.write(&format!("{name}.pem"), &certificate.pem()),
            key: self.write(&format!("{name}-key.pem"), &key.serialize_pem()),
        }
    }
}

struct Authority {
    pem: String,
    issuer: Issuer<'static, KeyPair>,
}

impl Authority {
    fn new(name: &str) -> Self {
        Self::with(params(name))
    }

    fn with(mut params: CertificateParams) -> Self {
        let key = KeyPair::generate().unwrap();
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        let pem = params.self_signed(&key).unwrap().pem();
        let issuer = Issuer::new(params, key);
        Self { pem, issuer }
    }
}

fn params(name: &str) -> CertificateParams {
    let mut params = CertificateParams::new(vec!["localhost".to_owned()]).unwrap();
    params.distinguished_name = DistinguishedName::new();
    let names = &mut params.distinguished_name;
    names.push(DnType::OrganizationName, "conclave");
    names.push(DnType::CommonName, name);
    params
}

fn trusting(authorities: &Path) -> Trust {
    Trust {
        authorities: Some(authorities.to_owned()),
        ..Trust::default()
    }
}

fn acceptor(pair: &Pair, clients: Option<Trust>) -> Acceptor {
    Acceptor::new(pair.clone(), clients, Protocol::default(), &["x"]).unwrap()
}

fn connector(pair: Option<&Pair>, authorities: &Path) -> Connector {
    let servers = Servers::Trusted(trusting(authorities));
    Connector::new(pair.cloned(), servers, Protocol::default()).unwrap()
}

async fn sockets() -> (TcpStream, TcpStream) {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let dialled = TcpStream::connect(listener.local_addr().unwrap());
    let (dialled, accepted) = tokio::join!(dialled, listener.accept());
    (dialled.unwrap(), accepted.unwrap().0)
}

/// Connects and returns each side's result. On success, the server's is the client's common name.
async fn handshake(
    acceptor: &Acceptor,
    connector: &Connector,
    host: &str,
) -> (Result<String, String>, Result<(), String>) {
    let (dialled, accepted) = sockets().await;
    let describe = |error: std::io::Error| explain(&error).unwrap_or_else(|| error.to_string());
    let server = async {
        let mut stream = acceptor.accept(accepted).await.map_err(describe)?;
        assert_eq!(stream.protocol(), Some(&b"x"[..]));
        stream.write_all(b"hi").await.map_err(describe)?;
        stream.flush().await.map_err(describe)?;
        Ok(stream.common_name().unwrap_or_default())
    };
    let client = async {
        let mut stream = connector.connect(host, dialled, "x").await;
        let stream: &mut Stream = stream
            .as_mut()
            .map_err(|error| explain(error).unwrap_or_else(|| error.to_string()))?;
        stream.read_exact(&mut [0; 2]).await.map_err(describe)?;
        Ok(())
    };
    tokio::join!(server, client)
}

#[tokio::test]
async fn each_side_reports_why_a_certificate_is_rejected() {
    let files = Files::new();
    let (own, foreign) = (Authority::new("own"), Authority::new("foreign"));
    let authorities = files.write("ca.pem", &own.pem);
    let server = files.signed(&own, "server", |_| ());
    let accepting = acceptor(&server, Some(trusting(&authorities)));
    let client = files.signed(&own, "alice", |_| ());
    let expired = files.signed(&own, "late", |params| {
        params.not_after = date_time_ymd(2020, 1, 1);
    });
    let stranger = files.signed(&foreign, "stranger", |_| ());

    let good = connector(Some(&client), &authorities);
    assert_eq!(
        handshake(&accepting, &good, "localhost").await,
        (Ok("alice".to_owned()), Ok(()))
    );
    for (pair, by_server, by_client) in [
        (None, "presented no certificate", "requires a certificate"),
        (
            Some(&expired),
            "expired on Jan  1 00:00:00 2020",
            "has expired",
        ),
        (
            Some(&stranger),
            "not signed by a trusted CA",
            "does not trust the CA",
        ),
    ] {
        let (server, client) =
            handshake(&accepting, &connector(pair, &authorities), "localhost").await;
        let (server, client) = (server.unwrap_err(), client.unwrap_err());
        assert!(server.contains(by_server), "{server}");
        assert!(client.contains(by_client), "{client}");
    }

    let (_, elsewhere) = handshake(&accepting, &good, "127.0.0.1").await;
    let elsewhere = elsewhere.unwrap_err();
    assert!(elsewhere.contains("not valid for name"), "{elsewhere}");
    let others = files.write("others.pem", &foreign.pem);
    let (_, unknown) = handshake(&accepting, &connector(Some(&client), &others), "localhost").await;
    assert!(unknown.unwrap_err().contains("not signed by a trusted CA"));
}

#[tokio::test]
async fn revoked_and_disallowed_certificates_are_rejected() {
    let files = Files::new();
    let authority = Authority::new("revokes");
    let authorities = files.write("ca.pem", &authority.pem);
    let server = files.signed(&authority, "server", |_| ());
    let revoked = files.signed(&authority, "bob", |params| {
        params.serial_number = Some(SerialNumber::from(42));
    });
    let other = files.signed(&authority, "alice", |_| ());
    let (bob, alice) = (
        connector(Some(&revoked), &authorities),
        connector(Some(&other), &authorities),
    );

    let list = Trust {
        revoked: Some(files.write("crl.pem", REVOKED)),
        ..trusting(&authorities)
    };
    let accepting = acceptor(&server, Some(list));
    let (at_server, at_client) = handshake(&accepting, &bob, "localhost").await;
    assert!(at_server.unwrap_err().contains("is revoked"));
    assert!(at_client.unwrap_err().contains("is revoked"));
    assert!(handshake(&accepting, &alice, "localhost").await.1.is_ok());

    let only = Trust {
        common_names: vec!["alice".to_owned()],
        ..trusting(&authorities)
    };
    let accepting = acceptor(&server, Some(only));
    let rejected = handshake(&accepting, &bob, "localhost")
        .await
        .0
        .unwrap_err();
    assert_eq!(rejected, "the common name `bob` is not allowed");
    assert!(handshake(&accepting, &alice, "localhost").await.1.is_ok());

    let elsewhere = Trust {
        hosts: vec!["other.example".to_owned()],
        ..trusting(&authorities)
    };
    let accepting = acceptor(&server, Some(elsewhere));
    let rejected = handshake(&accepting, &alice, "localhost")
        .await
        .0
        .unwrap_err();
    assert!(rejected.contains("any of the allowed hosts"));
}

#[tokio::test]
async fn a_self_signed_certificate_is_accepted_if_it_is_trusted() {
    let files = Files::new();
    let key = KeyPair::generate().unwrap();
    let mut params = params("alone");
    // Self-signed and marked as a CA, as `openssl req -x509` does.
    params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    let cert = files.write("alone.pem", &params.self_signed(&key).unwrap().pem());
    let pair = Pair {
        key: files.write("alone-key.pem", &key.serialize_pem()),
        cert: cert.clone(),
    };
    let accepting = acceptor(&pair, Some(trusting(&cert)));
    let connecting = connector(Some(&pair), &cert);
    assert!(
        handshake(&accepting, &connecting, "localhost")
            .await
            .0
            .is_ok()
    );
    let (_, elsewhere) = handshake(&accepting, &connecting, "127.0.0.1").await;
    assert!(elsewhere.is_err());
}

#[tokio::test]
async fn changed_files_apply_to_the_next_connection() {
    let files = Files::new();
    let (old, new) = (Authority::new("old"), Authority::new("new"));
    let authorities = files.write("ca.pem", &old.pem);
    let server = files.signed(&old, "server", |_| ());
    let accepting = acceptor(&server, Some(trusting(&authorities)));
    let connecting = connector(Some(&server), &authorities);
    assert!(
        handshake(&accepting, &connecting, "localhost")
            .await
            .0
            .is_ok()
    );

    // Connections keep working while the files are replaced one by one.
    files.write("ca.pem", "half");
    assert!(
        handshake(&accepting, &connecting, "localhost")
            .await
            .0
            .is_ok()
    );
    files.write("ca.pem", &format!("{}{}", old.pem, new.pem));
    assert!(
        handshake(&accepting, &connecting, "localhost")
            .await
            .0
            .is_ok()
    );
    files.signed(&new, "server", |_| ());
    assert!(
        handshake(&accepting, &connecting, "localhost")
            .await
            .0
            .is_ok()
    );
    files.write("ca.pem", &new.pem);
    assert!(
        handshake(&accepting, &connecting, "localhost")
            .await
            .0
            .is_ok()
    );

    let stranger = files.signed(&old, "stranger", |_| ());
    let stranger = connector(Some(&stranger), &authorities);
    assert!(
        handshake(&accepting, &stranger, "localhost")
            .await
            .0
            .is_err()
    );
}

#[tokio::test]
async fn both_sides_enforce_their_configured_tls_versions() {
    let files = Files::new();
    let authority = Authority::new("own");
    let authorities = files.write("ca.pem", &authority.pem);
    let server = files.signed(&authority, "server", |_| ());
    let newest = Protocol {
        min: Version::Tls13,
        ..Protocol::default()
    };
    let oldest = Protocol {
        max: Some(Version::Tls12),
        ..Protocol::default()
    };
    let accepting = Acceptor::new(server, None, newest, &["x"]).unwrap();
    let servers = Servers::Trusted(trusting(&authorities));
    let connecting = Connector::new(None, servers, oldest).unwrap();
    assert!(
        handshake(&accepting, &connecting, "localhost")
            .await
            .0
            .is_err()
    );
    let any = Connector::new(None, Servers::Any, Protocol::default()).unwrap();
    assert!(handshake(&accepting, &any, "127.0.0.1").await.1.is_ok());
}

#[test]
fn unusable_files_are_named_with_the_reason() {
    let files = Files::new();
    let authority = Authority::new("own");
    let good = files.signed(&authority, "good", |_| ());
    let other = files.signed(&authority, "other", |_| ());
    let rejection = |pair: Pair| {
        let made = Acceptor::new(pair, None, Protocol::default(), &[]);
        made.map(drop).unwrap_err().to_string()
    };
    let with_key = |key: PathBuf| {
        rejection(Pair {
            cert: good.cert.clone(),
            key,
        })
    };
    assert!(with_key(files.0.join("none")).contains("cannot read"));
    assert!(with_key(good.cert.clone()).contains("no private key"));
    assert!(with_key(other.key).contains("good.pem"));
    let encrypted =
        "-----BEGIN ENCRYPTED PRIVATE KEY-----\nAA==\n-----END ENCRYPTED PRIVATE KEY-----";
    assert!(with_key(files.write("secret.pem", encrypted)).contains("is encrypted"));
    assert!(with_key(files.write("wide.pem", "\u{0}")).contains("no private key"));

    // A BOM, CRLF line endings and stray whitespace are accepted.
    let text = fs::read_to_string(&good.key).unwrap();
    let lines: Vec<String> = text.lines().map(|line| format!("  {line} \r\n")).collect();
    let key = files.write("windows.pem", &format!("\u{feff}\r\n{}", lines.concat()));
    let pair = Pair {
        cert: good.cert.clone(),
        key,
    };
    Acceptor::new(pair, None, Protocol::default(), &[]).unwrap();
}

#[test]
fn errors_never_quote_a_private_key() {
    let files = Files::new();
    let good = files.signed(&Authority::new("own"), "good", |_| ());
    let text = fs::read_to_string(&good.key).unwrap();
    let headers = "-\nProc-Type: 4,ENCRYPTED\nDEK-Info: AES-128-CBC,00\n\n";
    for (key, reason) in [
        (files.write("a", &text.replace('\n', "\\n")), "line breaks"),
        (files.write("b", &text.replace('\n', " ")), "line breaks"),
        (files.write("c", &text[..100]), "truncated"),
        (
            files.write("d", &text.replacen("-\n", headers, 1)),
            "is encrypted",
        ),
        (PathBuf::from(&text), "path of a file"),
    ] {
        let as_key = Pair {
            key: key.clone(),
            ..good.clone()
        };
        let as_cert = Pair {
            cert: key,
            ..good.clone()
        };
        let errors = [as_key, as_cert].map(|pair| pair.check().unwrap_err().to_string());
        assert!(errors[0].contains(reason), "{errors:?}");
        let (secret, errors) = (&text[30..40], errors.concat());
        let decimal = format!("{:?}", secret.as_bytes()).replace(['[', ']'], "");
        assert!(
            !errors.contains(secret) && !errors.contains(&decimal),
            "{errors}"
        );
    }
}

/// Presents a certificate without checking that it is valid or matches the key.
fn presenting(certificate: Vec<u8>, key: &Path) -> Arc<SingleCertAndKey> {
    let key = any_supported_type(&PrivateKeyDer::from_pem_file(key).unwrap()).unwrap();
    Arc::new(CertifiedKey::new(vec![certificate.into()], key).into())
}

fn der(path: &Path) -> Vec<u8> {
    CertificateDer::from_pem_file(path).unwrap().to_vec()
}

/// Creates a client with rustls defaults, which include session resumption.
fn stock_client(
    version: &'static SupportedProtocolVersion,
    ca: &Path,
    own: Arc<SingleCertAndKey>,
) -> TlsConnector {
    let mut roots = RootCertStore::empty();
    roots.add(der(ca).into()).unwrap();
    let builder = ClientConfig::builder_with_provider(default_provider().into())
        .with_protocol_versions(&[version])
        .unwrap();
    Arc::new(
        builder
            .with_root_certificates(roots)
            .with_client_cert_resolver(own),
    )
    .into()
}

/// Returns the handshake kind, or `None` if the client is rejected.
async fn handshake_kind_of(acceptor: &Acceptor, client: &TlsConnector) -> Option<HandshakeKind> {
    let (dialled, accepted) = sockets().await;
    let server = async { acceptor.accept(accepted).await?.write_all(b"x").await };
    let client = async {
        let mut stream = client
            .connect("localhost".try_into().unwrap(), dialled)
            .await
            .ok()?;
        stream.read_u8().await.ok()?;
        stream.get_ref().1.handshake_kind()
    };
    tokio::join!(server, client).1
}

#[tokio::test]
async fn no_side_resumes_a_session() {
    let (files, authority) = (Files::new(), Authority::new("own"));
    let ca = files.write("ca.pem", &authority.pem);
    let pair = files.signed(&authority, "both", |_| ());
    let (accepting, connecting) = (acceptor(&pair, Some(trusting(&ca))), connector(None, &ca));
    let own = || presenting(der(&pair.cert), &pair.key);
    for version in rustls::ALL_VERSIONS {
        let client = stock_client(version, &ca, own());
        let server = ServerConfig::builder_with_provider(default_provider().into())
            .with_protocol_versions(&[version])
            .unwrap()
            .with_no_client_auth();
        let server = TlsAcceptor::from(Arc::new(server.with_cert_resolver(own())));
        for _ in 0..2 {
            assert_eq!(
                handshake_kind_of(&accepting, &client).await,
                Some(HandshakeKind::Full)
            );
            let (dialled, accepted) = sockets().await;
            let (ours, theirs) = tokio::join!(
                connecting.connect("localhost", dialled, "x"),
                server.accept(accepted)
            );
            let mut theirs = theirs.unwrap();
            assert_eq!(
                theirs.get_ref().1.handshake_kind(),
                Some(HandshakeKind::Full)
            );
            // Tickets arrive with the first read.
            theirs.write_all(b"x").await.unwrap();
            ours.unwrap().read_u8().await.unwrap();
        }
    }
}

#[tokio::test]
async fn a_broken_file_does_not_hold_back_a_revocation_or_a_new_ca_file() {
    let (files, authority) = (Files::new(), Authority::new("revokes"));
    let ca = files.write("ca.pem", &authority.pem);
    let server = files.signed(&authority, "server", |_| ());
    let alice = files.signed(&authority, "alice", |_| ());
    let bob = files.signed(&authority, "bob", |params| {
        params.serial_number = Some(42.into())
    });
    // The same CRL, revoking serial 43 instead.
    let crl = files.write("crl.pem", &REVOKED.replace("AgEq", "AgEr"));
    let accepting = acceptor(
        &server,
        Some(Trust {
            revoked: Some(crl),
            ..trusting(&ca)
        }),
    );
    let [alice, bob] = [alice, bob].map(|it| {
        stock_client(
            &rustls::version::TLS13,
            &ca,
            presenting(der(&it.cert), &it.key),
        )
    });
    assert!(handshake_kind_of(&accepting, &bob).await.is_some());
    files.write("server-key.pem", "");
    fs::rename(files.write("new", REVOKED), files.0.join("crl.pem")).unwrap();
    assert!(handshake_kind_of(&accepting, &bob).await.is_none());
    assert!(handshake_kind_of(&accepting, &alice).await.is_some());
    files.write("crl.pem", "");
    assert!(handshake_kind_of(&accepting, &bob).await.is_none());
    files.write("ca.pem", &Authority::new("other").pem);
    assert!(handshake_kind_of(&accepting, &alice).await.is_none());
}

#[tokio::test]
async fn a_revocation_ends_only_the_open_connections_that_it_concerns() {
    let (files, authority) = (Files::new(), Authority::new("revokes"));
    let ca = files.write("ca.pem", &authority.pem);
    let server = files.signed(&authority, "server", |_| ());
    let revoked = Some(files.write("crl.pem", &REVOKED.replace("AgEq", "AgEr")));
    let trust = Trust {
        revoked,
        ..trusting(&ca)
    };
    let accepting = acceptor(&server, Some(trust));
    let connect = async |serial: u64| {
        let pair = files.signed(&authority, "client", |it| {
            it.serial_number = Some(serial.into());
        });
        let connecting = connector(Some(&pair), &ca);
        let (dialled, accepted) = sockets().await;
        let (at_server, at_client) = tokio::join!(
            accepting.accept(accepted),
            connecting.connect("localhost", dialled, "x")
        );
        (at_server.unwrap(), at_client.unwrap())
    };
    let ((mut to_alice, _alice), (mut to_bob, _bob)) = (connect(7).await, connect(42).await);
    to_bob.write_all(b"secret").await.unwrap();

    fs::rename(files.write("new", REVOKED), files.0.join("crl.pem")).unwrap();
    tokio::time::sleep(std::time::Duration::from_millis(1_100)).await;
    let error = to_bob.write_all(b"secret").await.unwrap_err();
    assert!(explain(&error).unwrap().contains("is revoked"));
    to_alice.write_all(b"secret").await.unwrap();
}

#[tokio::test]
async fn a_certificate_is_rejected_without_its_key_or_with_a_changed_byte() {
    let (files, authority) = (Files::new(), Authority::new("own"));
    let ca = files.write("ca.pem", &authority.pem);
    let [server, alice] = ["server", "alice"].map(|name| files.signed(&authority, name, |_| ()));
    let accepting = acceptor(&server, Some(trusting(&ca)));
    let is_accepted = async |version, certificate, key| {
        let client = stock_client(version, &ca, presenting(certificate, key));
        handshake_kind_of(&accepting, &client).await.is_some()
    };
    let good = der(&alice.cert);
    for version in rustls::ALL_VERSIONS {
        assert!(is_accepted(*version, good.clone(), &alice.key).await);
        assert!(!is_accepted(*version, good.clone(), &server.key).await);
    }
    let mut accepted = Vec::new();
    for index in 0..good.len() {
        for bit in [0x01, 0x20, 0x80] {
            let mut changed = good.clone();
            changed[index] ^= bit;
            if is_accepted(&rustls::version::TLS13, changed, &alice.key).await {
                accepted.push((index, bit));
            }
        }
    }
    assert_eq!(accepted, []);
}

#[tokio::test]
async fn clients_apply_the_same_rules_to_servers() {
    let (files, authority) = (Files::new(), Authority::new("own"));
    let ca = files.write("ca.pem", &authority.pem);
    let dial = async |pair: &Pair, ca: &Path, host| {
        handshake(&acceptor(pair, None), &connector(None, ca), host)
            .await
            .1
    };
    let wildcard = files.signed(&authority, "wildcard", |params| {
        params.subject_alt_names = vec![rcgen::SanType::DnsName("*.etcd".try_into().unwrap())];
    });
    dial(&wildcard, &ca, "m0.etcd").await.unwrap();
    dial(&wildcard, &ca, "a.m0.etcd").await.unwrap_err();
    let nameless = files.signed(&authority, "localhost", |params| {
        params.subject_alt_names.clear()
    });
    let client = files.signed(&authority, "client", |params| {
        params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ClientAuth];
    });
    let key = KeyPair::generate().unwrap();
    let leaf = Authority {
        pem: params("leaf").self_signed(&key).unwrap().pem(),
        issuer: Issuer::new(params("leaf"), key),
    };
    let (pinned, by_leaf) = (
        files.write("leaf.pem", &leaf.pem),
        files.signed(&leaf, "by", |_| ()),
    );
    let malformed = files.signed(&authority, "malformed", |params| {
        let usage = rcgen::CustomExtension::from_oid_content(&[2, 5, 29, 37], vec![5, 0]);
        params.custom_extensions.push(usage);
    });
    for (pair, ca, reason) in [
        (&malformed, &ca, "is malformed"),
        (
            &nameless,
            &ca,
            "reissue it with localhost in subjectAltName",
        ),
        (&client, &ca, "reissue it with serverAuth"),
        (&client, &client.cert, "reissue it with serverAuth"),
        (&by_leaf, &pinned, "is not a CA"),
    ] {
        let error = dial(pair, ca, "localhost").await.unwrap_err();
        assert!(error.contains(reason), "{error}");
    }
}

/// Dials the first name of a server, whose CA has these encoded name constraints.
async fn dial_constrained(constraints: &[u8], names: &[&str]) -> Result<(), String> {
    let mut ca = params("own");
    let extension = rcgen::CustomExtension::from_oid_content(&[2, 5, 29, 30], constraints.to_vec());
    ca.custom_extensions.push(extension);
    let (files, authority) = (Files::new(), Authority::with(ca));
    let server = files.signed(&authority, "server", |params| {
        let names = Vec::from_iter(names.iter().map(|it| (*it).to_owned()));
        params.subject_alt_names = CertificateParams::new(names).unwrap().subject_alt_names;
    });
    let connecting = connector(None, &files.write("ca.pem", &authority.pem));
    handshake(&acceptor(&server, None), &connecting, names[0])
        .await
        .1
}

#[tokio::test]
async fn an_excluded_host_is_rejected_in_every_spelling() {
    // These exclude 10.0.0.0/8 and `a.etcd.`.
    let network = &b"\x30\x0e\xa1\x0c\x30\x0a\x87\x08\x0a\0\0\0\xff\0\0\0"[..];
    let absolute = &b"\x30\x0d\xa1\x0b\x30\x09\x82\x07a.etcd."[..];
    for (constraints, allowed, excluded) in [
        (network, "::ffff:11.0.0.1", "::ffff:10.0.0.1"),
        (absolute, "b.etcd", "a.etcd"),
        (absolute, "b.etcd", "*.etcd"),
        (absolute, "b.etcd", "forged\nline.a.etcd"),
    ] {
        dial_constrained(constraints, &[allowed]).await.unwrap();
        let error = dial_constrained(constraints, &[allowed, excluded])
            .await
            .unwrap_err();
        assert!(error.contains("forbid") && !error.contains('\n'), "{error}");
    }
}

#[tokio::test]
async fn a_malformed_constraint_does_not_lift_the_others() {
    // This permits `a`, and excludes `b.a` and an empty subtree.
    let constraints = b"\x30\x12\xa0\x05\x30\x03\x82\x01a\xa1\x09\x30\x05\x82\x03b.a\x30\0";
    let error = dial_constrained(constraints, &["b.a"]).await.unwrap_err();
    assert!(error.contains("malformed name constraints"), "{error}");
}

#[tokio::test]
async fn the_comparisons_with_name_constraints_are_limited() {
    let permitted = b"\x30\x03\x82\x01a".repeat(1_000);
    let constraints = [&b"\x30\x82\x13\x8c\xa0\x82\x13\x88"[..], &permitted].concat();
    dial_constrained(&constraints, &["a"; 1_000]).await.unwrap();
    let error = dial_constrained(&constraints, &["a"; 1_001])
        .await
        .unwrap_err();
    assert!(error.contains("too many names"), "{error}");
}

#[tokio::test]
async fn a_subject_is_not_cut_short_at_a_malformed_part() {
    let (files, authority) = (Files::new(), Authority::new("own"));
    let ca = files.write("ca.pem", &authority.pem);
    let server = files.signed(&authority, "server", |_| ());
    let client = files.signed(&authority, "root", |params| {
        params
            .distinguished_name
            .push(DnType::LocalityName, "..alice");
    });
    let accepting = acceptor(&server, Some(trusting(&ca)));
    for (last, expected) in [
        // A last common name replaces the locality.
        (
            b"\x31\x10\x30\x0e\x06\x03\x55\x04\x03\x0c\x07..",
            Ok("..alice"),
        ),
        // The parser stops at the empty set before that name, or before a locality.
        (
            b"\x31\0\x31\x0e\x30\x0c\x06\x03\x55\x04\x03\x0c\x05",
            Ok("alice"),
        ),
        (
            b"\x31\0\x31\x0e\x30\x0c\x06\x03\x55\x04\x07\x0c\x05",
            Ok("root"),
        ),
        // The name is longer than its attribute.
        (
            b"\x31\0\x31\x0e\x30\x0c\x06\x03\x55\x04\x03\x0c\x06",
            Err("root"),
        ),
        // The set, the attribute and its type, each with a wrong tag.
        (
            b"\x30\x10\x30\x0e\x06\x03\x55\x04\x03\x0c\x07..",
            Err("root"),
        ),
        (
            b"\x31\x10\x04\x0e\x06\x03\x55\x04\x03\x0c\x07..",
            Err("root"),
        ),
        // The parser reads past this wrong tag, so the rejection has the later name.
        (
            b"\x31\x10\x30\x0e\x04\x03\x55\x04\x03\x0c\x07..",
            Err("..alice"),
        ),
    ] {
        let mut changed = der(&client.cert);
        let end = changed.windows(5).position(|it| it == b"alice").unwrap();
        changed[end - last.len()..end].copy_from_slice(last);
        let own = presenting(signed_again(changed, &authority), &client.key);
        let client = stock_client(&rustls::version::TLS13, &ca, own);
        match (user_of(client, &accepting).await, expected) {
            (Err(reason), Err(name)) => {
                let fault = format!("`CN={name}` has a malformed subject");
                assert!(reason.contains(&fault), "{reason}");
            }
            (found, _) => assert_eq!(found.as_deref().map_err(String::as_str), expected),
        }
    }
}

#[tokio::test]
async fn a_rejection_names_the_last_common_name() {
    let (files, authority) = (Files::new(), Authority::new("own"));
    let ca = files.write("ca.pem", &authority.pem);
    let server = files.signed(&authority, "server", |_| ());
    let client = files.signed(&authority, "root", |params| {
        params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ServerAuth];
        let name = &mut params.distinguished_name;
        name.push(DnType::LocalityName, "..alice");
        name.push(DnType::OrganizationName, "team_a");
    });
    let accepting = acceptor(&server, Some(trusting(&ca)));
    for (name, organization_tag, fault) in [
        // The name follows an empty set.
        (
            b"\x31\0\x31\x0e\x30\x0c\x06\x03\x55\x04\x03\x0c\x05",
            0x0c,
            "`CN=alice` is not valid for this purpose",
        ),
        // The organization is a PrintableString, which cannot contain an underscore.
        (
            b"\x31\x10\x30\x0e\x06\x03\x55\x04\x03\x0c\x07..",
            0x13,
            "`CN=..alice`",
        ),
    ] {
        let mut changed = der(&client.cert);
        let end = changed.windows(5).position(|it| it == b"alice").unwrap();
        changed[end - name.len()..end].copy_from_slice(name);
        let organization = changed.windows(6).position(|it| it == b"team_a").unwrap();
        changed[organization - 2] = organization_tag;
        let own = presenting(signed_again(changed, &authority), &client.key);
        let client = stock_client(&rustls::version::TLS13, &ca, own);
        let reason = user_of(client, &accepting).await.unwrap_err();
        assert!(reason.contains(fault), "{reason}");
    }
}

/// The user that the server takes this client for, or why it rejects it.
async fn user_of(client: TlsConnector, accepting: &Acceptor) -> Result<String, String> {
    let (dialled, accepted) = sockets().await;
    let connected = client.connect("localhost".try_into().unwrap(), dialled);
    let (accepted, _) = tokio::join!(accepting.accept(accepted), connected);
    let stream = accepted.map_err(|error| explain(&error).unwrap())?;
    Ok(stream.common_name().unwrap())
}

/// Replaces the signature with a valid one. Their length varies, so this waits for one that fits.
fn signed_again(mut der: Vec<u8>, authority: &Authority) -> Vec<u8> {
    let (_, parsed) = x509_parser::parse_x509_certificate(&der).unwrap();
    let (key, signed) = (authority.issuer.key(), parsed.tbs_certificate.as_ref());
    let signature = std::iter::repeat_with(|| rcgen::SigningKey::sign(key, signed).unwrap())
        .find(|it| it.len() == parsed.signature_value.data.len())
        .unwrap();
    der.truncate(der.len() - signature.len());
    [der, signature].concat()
}

#[test]
fn an_intermediate_is_shared_with_its_root_but_not_with_a_namesake() {
    let (files, root) = (Files::new(), Authority::new("root"));
    let make_ca = |it: &mut CertificateParams| it.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    let intermediate = trusting(&files.signed(&root, "clients", make_ca).cert);
    let namesake = trusting(&files.write("namesake.pem", &Authority::new("root").pem));
    let root = trusting(&files.write("root.pem", &root.pem));
    assert!(root.shares_ca_with(&root) && intermediate.shares_ca_with(&root));
    assert!(!root.shares_ca_with(&namesake) && !intermediate.shares_ca_with(&namesake));
}
