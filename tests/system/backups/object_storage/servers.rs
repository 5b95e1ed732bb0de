//! Tests storage that behaves unlike a plain MinIO: rclone, nginx, and S3 with a large upload.

use std::{
    fs,
    io::{self, Write as _},
    process::Command,
    thread,
    time::Duration,
};

use conclave_harness::{Cluster, Process};
use conclave_testkit::{TIMEOUT, free_ports, in_repository};

use super::{KEY, Storage, fill, gateway::Request, save};

const MANUAL: &str = include_str!("../../../../docs/operating/backup.md");

impl Storage {
    /// Starts a program of `.ci/tools`.
    async fn serve(mut self, program: &str, line: &str) -> Self {
        let tools = in_repository("target/tools");
        assert!(tools.join(program).exists(), "run .ci/tools nginx rclone");
        let (mut command, path) = (Command::new(tools.join(program)), self.directory.path());
        command
            .args(line.split(' '))
            .env("HOME", path)
            .current_dir(path);
        self.server = Some(Process::start(path, &mut command));
        self.ready().await
    }

    async fn rclone() -> Self {
        let address = format!("127.0.0.1:{}", free_ports(1)[0]);
        let storage = Self::at(format!("http://{address}"));
        fs::create_dir_all(storage.directory.path().join("data/backups")).unwrap();
        let line = format!("serve s3 data --addr {address} --auth-key {KEY},{KEY}");
        storage.serve("rclone/bin/rclone", &line).await
    }

    /// With the manual's settings, and a self-signed certificate.
    async fn behind_nginx(&self) -> Self {
        let address = format!("127.0.0.1:{}", free_ports(1)[0]);
        let proxied = Self::at(format!("https://{address}"));
        proxied.self_sign("ca").await;
        let location = MANUAL.split("```").find_map(|it| it.strip_prefix("nginx"));
        let location = location
            .unwrap()
            .replace("http://minio:9000", &self.endpoint);
        let temporary = ["client_body", "proxy", "fastcgi", "uwsgi", "scgi"]
            .map(|it| format!("{it}_temp_path {it};"))
            .concat();
        let settings = format!(
            "daemon off; master_process off; pid pid; events {{}} http {{ access_log off; {temporary}
             server {{ listen {address} ssl; ssl_certificate certs/ca.pem;
             ssl_certificate_key certs/ca.key; {location} }} }}"
        );
        fs::write(proxied.directory.path().join("nginx.conf"), settings).unwrap();
        proxied
            .serve("nginx/usr/sbin/nginx", "-e stderr -p . -c nginx.conf")
            .await
    }

    async fn self_sign(&self, name: &str) {
        let path = self.directory.path();
        fs::create_dir_all(path.join("certs")).unwrap();
        let line = format!(
            "req -x509 -newkey rsa:2048 -nodes -keyout certs/{name}.key -out certs/{name}.pem \
             -subj /CN=storage -addext subjectAltName=IP:127.0.0.1"
        );
        let mut openssl = Command::new("openssl");
        openssl.args(line.split(' ')).current_dir(path);
        assert_eq!(Process::start(path, &mut openssl).ended().await.code, 0);
    }

    /// Saves a snapshot of several parts in place of an older one, and restores it.
    async fn round_trip(&self, cluster: &Cluster) {
        self.must(&save(cluster, "s3://backups/prod/a-20200101T000000Z.db"))
            .await;
        fill(cluster).await;
        self.must(&save(cluster, "s3://backups/prod/a.db --keep 1"))
            .await;
        let files = self.files("s3://backups/prod").await;
        let line = format!("snapshot restore s3://backups/prod/{} -o json", files[0]);
        assert_eq!(self.must(&line).await.json()["keys"], 40);
    }
}

#[tokio::test]
#[ignore = ".ci/run object_storage"]
async fn a_backup_on_rclone_is_restored() {
    let (cluster, storage) = tokio::join!(Cluster::ready("s3-rclone", 1), Storage::rclone());
    storage.round_trip(&cluster).await;
    let line = save(&cluster, "s3://backups/prod");
    storage.fails(&line, &[], "it is a folder").await;
}

#[tokio::test]
#[ignore = ".ci/run object_storage"]
async fn a_self_signed_certificate_is_accepted_only_from_the_bundle_and_for_its_host() {
    let (cluster, minio) = tokio::join!(Cluster::ready("s3-nginx", 1), Storage::start("http"));
    let storage = minio.behind_nginx().await;
    storage.round_trip(&cluster).await;
    storage.self_sign("other").await;
    let by_name = storage.endpoint.replace("127.0.0.1", "localhost");
    let rejects = async |variable, text| {
        let variables = [variable, ("NO_PROXY", "127.0.0.1,localhost")];
        storage
            .fails("snapshot list s3://backups", &variables, text)
            .await;
    };
    tokio::join!(
        rejects(("AWS_CA_BUNDLE", ""), "AWS_CA_BUNDLE"),
        rejects(("AWS_CA_BUNDLE", "certs/other.pem"), "certificate"),
        rejects(("AWS_ENDPOINT_URL", &by_name), "not valid for name"),
    );
}

/// Sends spaces for longer than the storage may be silent, as S3 does while it joins the parts.
fn complete_slowly(mut request: Request) -> io::Result<()> {
    if !request.completes_upload() {
        return request.pass();
    }
    request.client.write_all(b"HTTP/1.0 200 OK\r\n\r\n")?;
    for _ in 0..3 {
        thread::sleep(Duration::from_secs(8));
        request.client.write_all(b" ")?;
    }
    let (_, body) = request.forward()?;
    request.client.write_all(&body)
}

#[tokio::test]
#[ignore = ".ci/run object_storage"]
async fn completing_an_upload_may_be_slow_but_not_silent() {
    let (cluster, minio) = tokio::join!(Cluster::ready("s3-slow", 1), Storage::start("http"));
    let slow = minio.behind(complete_slowly);
    let proxied = slow.behind_nginx().await;
    let line = |name| save(&cluster, &format!("s3://backups/{name}.db"));
    let saves = [slow.begin(&line("a"), &[]), proxied.begin(&line("b"), &[])];
    slow.fails(&line("c"), &[("AWS_TIMEOUT", "2s")], "timed out")
        .await;
    for saving in saves {
        let ended = saving.ended_within(3 * TIMEOUT).await;
        assert_eq!(ended.code, 0, "{ended:?}");
    }
    assert_eq!(minio.files("s3://backups").await, ["a.db", "b.db"]);
}
