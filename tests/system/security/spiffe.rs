//! Tests `--client-cert-user spiffe`.

use std::{fs, path::Path};

use conclave_client::{Client, Error, Put};
use conclave_harness::{Cluster, certificates::secure_with};
use conclave_testkit::eventually;
use rcgen::{CertificateParams, DnType, Issuer, KeyPair, SanType};

use crate::support::client::{options, reason};

const WEB: &str = "spiffe://example.org/shop/web";
const DB: &str = "spiffe://example.org/shop/db";

/// Writes a certificate with the common name `root` and these URIs, and returns a client with it.
fn certified(cluster: &Cluster, files: &Path, uris: &[&str]) -> Client {
    let read = |name: &str| fs::read_to_string(files.join(name)).unwrap();
    let ca_key = KeyPair::from_pem(&read("ca-key.pem")).unwrap();
    let ca = Issuer::from_ca_cert_pem(&read("ca.pem"), ca_key).unwrap();
    let mut params = CertificateParams::default();
    params.distinguished_name.push(DnType::CommonName, "root");
    let uris = uris
        .iter()
        .map(|uri| SanType::URI((*uri).try_into().unwrap()));
    params.subject_alt_names = uris.collect();
    let key = KeyPair::generate().unwrap();
    let certificate = params.signed_by(&key, &ca).unwrap();
    let directory = tempfile::tempdir_in(files).unwrap().keep();
    let [cert_file, key_file] = ["cert.pem", "key.pem"].map(|name| directory.join(name));
    fs::write(&cert_file, certificate.pem()).unwrap();
    fs::write(&key_file, key.serialize_pem()).unwrap();
    let builder = Client::builder(cluster.endpoints()).ca_file(files.join("ca.pem"));
    builder.certificate(cert_file, key_file).connect().unwrap()
}

/// Asserts that the client cannot even do what needs no role. Returns the error for a session.
async fn rejection(client: &Client) -> Error {
    let lease = client.lease(options().ttl).await;
    assert!(matches!(
        &*reason(lease),
        "Unauthenticated" | "LOGIN_NEEDED"
    ));
    let error = client.session(options()).await.unwrap_err();
    assert!(
        reason::<()>(Err(error.clone())).starts_with("LOGIN_"),
        "{error}"
    );
    error
}

#[tokio::test]
async fn a_spiffe_certificate_logs_in_by_its_common_name_only_on_request() {
    const FLAGS: &[&str] = &["--client-cert-auth", "--bcrypt-cost=4"];
    let (mut cluster, files) = secure_with("spiffe-default", 1, FLAGS).await;
    cluster.leader().await;
    let users = certified(&cluster, &files, &[]).users();
    users.add("root", Some("pw")).await.unwrap();
    users.grant("root", "root").await.unwrap();
    users.enable().await.unwrap();
    let web = certified(&cluster, &files, &[WEB]);
    let error = rejection(&web).await.to_string();
    assert!(error.contains("--client-cert-user=spiffe"), "{error}");

    cluster.stop(0).await;
    cluster.spawn_with(0, &["--client-cert-user=common-name"]);
    eventually("a login", async || web.users().list().await.ok()).await;
}

#[tokio::test]
async fn a_certificate_with_a_spiffe_uri_is_that_user_or_nobody() {
    let flags = &[
        "--client-cert-auth",
        "--client-cert-user=spiffe",
        "--bcrypt-cost=4",
    ];
    let (cluster, files) = secure_with("spiffe", 1, flags).await;
    cluster.leader().await;
    let client = |uris: &[&str]| certified(&cluster, &files, uris);
    // Without a SPIFFE URI, the common name counts.
    let users = client(&["https://example.org/shop"]).users();
    users.add("root", Some("pw")).await.unwrap();
    users.grant("root", "root").await.unwrap();
    users.add(WEB, None).await.unwrap();
    users.enable().await.unwrap();

    let web = client(&[WEB]);
    web.session(options()).await.unwrap();
    let put = web.kv().put(Put::new("a", "1")).await;
    assert_eq!(reason(put), "PERMISSION_DENIED");
    users.grant(WEB, "root").await.unwrap();
    web.kv().put(Put::new("a", "1")).await.unwrap();
    // A renewed certificate has another key and serial number.
    let renewed = client(&[WEB]);
    renewed.kv().put(Put::new("a", "2")).await.unwrap();

    for uris in [[WEB, DB], [WEB, "https://example.org"], ["urn:x", WEB]] {
        rejection(&client(&uris)).await;
    }
    let db = client(&[DB]);
    let error = rejection(&db).await.to_string();
    assert!(error.contains(&format!("no user {DB}")), "{error}");
    users.add(DB, Some("pw")).await.unwrap();
    let error = rejection(&db).await.to_string();
    assert!(error.contains("has a password"), "{error}");
}
