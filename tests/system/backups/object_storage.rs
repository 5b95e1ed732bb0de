//! Tests snapshots in a bucket of a real MinIO server.

mod gateway;
mod read_back;
mod servers;

use std::{
    env,
    fs::{self, File},
    io::{BufRead as _, BufReader, Write as _},
    net::TcpListener,
    process::Command,
    thread,
};

use conclave_client::Put;
use conclave_harness::{Cluster, Directory, Ended, Process, conclave, reported};
use conclave_testkit::{TIMEOUT, eventually, free_ports, in_repository};
use rustix::process::Signal;

const MINIO: &str = "target/tools/minio/bin/minio";
const KEY: &str = "conclave-test";

/// Always sets keys and an endpoint, or the program would ask a metadata service, and AWS.
fn configure(command: &mut Command, endpoint: &str) {
    for (name, _) in env::vars_os() {
        if name.to_string_lossy().starts_with("AWS_") {
            command.env_remove(name);
        }
    }
    command
        .env("AWS_ENDPOINT_URL", endpoint)
        .env("AWS_ACCESS_KEY_ID", format!("{KEY}\r\n"))
        .env("AWS_SECRET_ACCESS_KEY", KEY)
        .env("NO_PROXY", "127.0.0.1")
        .env("TMPDIR", "/nonexistent");
}

/// A server with the bucket `backups`.
struct Storage {
    server: Option<Process>,
    endpoint: String,
    directory: Directory,
}

impl Storage {
    fn at(endpoint: String) -> Self {
        Self {
            server: None,
            endpoint,
            directory: Directory::new("s3"),
        }
    }

    async fn start(scheme: &str) -> Self {
        assert!(in_repository(MINIO).exists(), "run .ci/tools minio");
        let address = format!("127.0.0.1:{}", free_ports(1)[0]);
        let mut storage = Self::at(format!("{scheme}://{address}"));
        let path = storage.directory.path();
        fs::create_dir_all(path.join("data/backups")).unwrap();
        if scheme == "https" {
            storage.must("certs certs --hosts 127.0.0.1").await;
            for (from, to) in [
                ("server.pem", "public.crt"),
                ("server-key.pem", "private.key"),
            ] {
                fs::copy(path.join("certs").join(from), path.join("certs").join(to)).unwrap();
            }
        }
        let mut minio = Command::new(in_repository(MINIO));
        minio
            .args(["server", "data", "--certs-dir=certs", "--address", &address])
            .envs([("MINIO_ROOT_USER", KEY), ("MINIO_ROOT_PASSWORD", KEY)])
            .envs([("MINIO_BROWSER", "off"), ("MINIO_UPDATE", "off")])
            .env("HOME", path)
            .current_dir(path);
        storage.server = Some(Process::start(path, &mut minio));
        storage.ready().await
    }

    async fn ready(self) -> Self {
        eventually("the storage", || async {
            let listed = self.begin("snapshot list s3://backups", &[]).ended().await;
            (listed.code == 0).then_some(())
        })
        .await;
        self
    }

    /// Writes an object as another program would. The key is percent-encoded.
    async fn put(&self, key: &str, text: &str) {
        self.put_as("text/plain", key, text).await;
    }

    async fn put_as(&self, content_type: &str, key: &str, text: &str) {
        let mut curl = Command::new("curl");
        curl.args(["-fsS", "--noproxy", "*", "-XPUT", "--data-binary", text])
            .args([
                "--aws-sigv4",
                "aws:amz:us-east-1:s3",
                "-u",
                &format!("{KEY}:{KEY}"),
            ])
            .args(["-H", "x-amz-content-sha256: UNSIGNED-PAYLOAD"])
            .args(["-H", &format!("content-type: {content_type}")])
            .arg(format!("{}/backups/{key}", self.endpoint));
        let ended = Process::start(self.directory.path(), &mut curl)
            .ended()
            .await;
        assert_eq!(ended.code, 0, "{ended:?}");
    }

    /// Starts an empty server that is to restore the newest backup in a folder.
    fn founder(&self, folder: &str) -> Process {
        let ports = free_ports(2);
        let line = format!(
            "serve --name {folder} --listen-client-urls http://127.0.0.1:{} \
             --members {folder}=http://127.0.0.1:{} --restore-from s3://backups/{folder}/*.db",
            ports[0], ports[1]
        );
        self.begin(&line, &[])
    }

    fn begin(&self, line: &str, variables: &[(&str, &str)]) -> Process {
        let mut command = conclave();
        configure(&mut command, &self.endpoint);
        command
            .env("AWS_CA_BUNDLE", "certs/ca.pem")
            .envs(variables.iter().copied())
            .args(line.split_whitespace())
            .current_dir(self.directory.path());
        Process::start(self.directory.path(), &mut command)
    }

    async fn must(&self, line: &str) -> Ended {
        let ended = self.begin(line, &[]).ended().await;
        assert_eq!(ended.code, 0, "{line}: {ended:?}");
        ended
    }

    async fn fails(&self, line: &str, variables: &[(&str, &str)], text: &str) {
        let ended = self.begin(line, variables).ended().await;
        assert_eq!(ended.code, 1, "{line}: {ended:?}");
        // A slow run reports its progress first.
        let error = ended.stderr.lines().last().unwrap();
        assert!(error.contains(text), "{line}: {ended:?}");
    }

    /// Also asserts that all files are intact.
    async fn files(&self, url: &str) -> Vec<String> {
        let listed = self
            .must(&format!("snapshot list {url} -o json"))
            .await
            .json();
        let files = listed["snapshots"].as_array().unwrap();
        assert!(files.iter().all(|it| it["status"] == "intact"), "{listed}");
        Vec::from_iter(files.iter().map(|it| it["file"].as_str().unwrap().into()))
    }

    /// The number of unfinished uploads that have a complete part.
    fn uploads(&self) -> usize {
        let within = |path| {
            fs::read_dir(path)
                .into_iter()
                .flatten()
                .flatten()
                .map(|it| it.path())
        };
        let objects = within(self.directory.path().join("data/.minio.sys/multipart"));
        objects
            .flat_map(within)
            .flat_map(within)
            .filter(|it| it.join("part.1").exists())
            .count()
    }

    /// Starts a member that saves a snapshot every second.
    fn member(&self, keep: &'static str) -> Cluster {
        self.member_with(keep, &[])
    }

    fn member_with(&self, keep: &'static str, variables: &'static [(&str, &str)]) -> Cluster {
        let endpoint = self.endpoint.clone();
        let environment = move |_: usize, command: &mut Command| {
            configure(command, &endpoint);
            command
                .env("CONCLAVE_SNAPSHOT_DIR", "s3://backups/prod/")
                .env("CONCLAVE_SNAPSHOT_INTERVAL", "1s")
                .env("CONCLAVE_SNAPSHOT_KEEP", keep)
                // The folder may have other backups, or be unreadable.
                .env("CONCLAVE_RESTORE_STRICT", "false")
                .envs(variables.iter().copied());
        };
        Cluster::start_in(Directory::new("s3-member"), 1, Box::new(environment))
    }
}

fn save(cluster: &Cluster, what: &str) -> String {
    format!(
        "snapshot save {what} --endpoints {}",
        cluster.endpoints()[0]
    )
}

/// More than the cache holds, and five parts of an upload.
async fn fill(cluster: &Cluster) {
    cluster.leader().await;
    let client = cluster.client();
    for n in 0..40 {
        client
            .kv()
            .put(Put::new(format!("k{n}"), vec![n; 900_000]))
            .await
            .unwrap();
    }
}

async fn logged(cluster: &Cluster, text: &str, count: usize) {
    eventually(text, || async {
        (cluster.log(0).matches(text).count() >= count).then_some(())
    })
    .await;
}

#[tokio::test]
#[ignore = ".ci/run object_storage"]
async fn a_snapshot_is_saved_and_restored_over_https() {
    let (cluster, storage) = (
        Cluster::start("s3-restore", 1),
        Storage::start("https").await,
    );
    fill(&cluster).await;
    let url = "s3://backups/a+b/ü%20=?.db";
    let saved = storage
        .must(&save(&cluster, &format!("{url} -o json")))
        .await
        .json();
    assert_eq!(saved["possibly_stale"], false);
    assert_eq!(storage.files("s3://backups/a+b/").await, ["ü%20=?.db"]);
    let restored = storage
        .must(&format!("snapshot restore {url} -o json"))
        .await
        .json();
    assert_eq!(restored["sha256"], saved["sha256"]);
    assert_eq!(restored["keys"], 40);

    let other = [("AWS_CA_BUNDLE", "certs/peer/ca.pem")];
    storage
        .fails("snapshot list s3://backups", &other, "certificate")
        .await;
}

#[tokio::test]
#[ignore = ".ci/run object_storage"]
async fn an_interrupted_upload_leaves_no_backup() {
    let mut cluster = Cluster::start_with("s3-killed", 1, &["--transfer-bytes-per-second=2097152"]);
    let storage = Storage::start("http").await;
    storage.must(&save(&cluster, "s3://backups/a.db")).await;
    fill(&cluster).await;
    let uploading = async |line: String, count: usize| {
        let process = storage.begin(&line, &[]);
        eventually("a part", || async {
            (storage.uploads() == count).then_some(())
        })
        .await;
        process
    };
    uploading(save(&cluster, "s3://backups/a.db"), 1)
        .await
        .signal(Signal::KILL);
    let failing = uploading(save(&cluster, "s3://backups/b.db"), 2).await;
    cluster.kill(0);
    assert_ne!(failing.ended().await.code, 0);
    assert_eq!(storage.uploads(), 1, "only a killed process leaves parts");
    assert_eq!(storage.files("s3://backups").await, ["a.db"]);
    let status = storage
        .must("snapshot status s3://backups/a.db -o json")
        .await;
    assert_eq!(status.json()["keys"], 0);
}

#[tokio::test]
#[ignore = ".ci/run object_storage"]
async fn a_schedule_prunes_its_series_but_not_the_backups_of_another_cluster() {
    let (old, storage) = (
        Cluster::ready("s3-old", 1).await,
        Storage::start("http").await,
    );
    let [first, last] = [1, 2].map(|day| format!("n0-2020010{day}T000000Z.db"));
    for file in [&first, &last, &format!("eu/{first}")] {
        storage
            .must(&save(&old, &format!("s3://backups/prod/{file}")))
            .await;
    }
    let mut new = storage.member("1");
    logged(&new, "saved a snapshot", 3).await;
    assert_eq!(new.stop(0).await, 0);
    let files = storage.files("s3://backups/prod").await;
    // It may have stopped between saving and pruning.
    assert!(
        files[..2] == [first.clone(), last] && (3..=4).contains(&files.len()),
        "{files:?}"
    );
    assert_eq!(storage.files("s3://backups/prod/eu").await, [first]);
}

#[tokio::test]
#[ignore = ".ci/run object_storage"]
async fn no_empty_cluster_is_founded_while_an_object_hides_the_folder() {
    let storage = Storage::start("http").await;
    storage.put("prod", "a slip").await;
    for marker in ["blank", "marked/"] {
        storage.put_as("application/x-directory", marker, "").await;
    }
    for (folder, text) in [
        ("prod", "s3://backups/prod has the name of the folder"),
        ("blank", "s3://backups/blank has the name of the folder"),
        ("marked", "founded an empty cluster"),
        ("new", "founded an empty cluster"),
    ] {
        reported(&storage.founder(folder), text).await;
    }
}

#[tokio::test]
#[ignore = ".ci/run object_storage"]
async fn refusals_name_their_cause() {
    let (cluster, storage) = (
        Cluster::ready("s3-refused", 1).await,
        Storage::start("http").await,
    );
    for line in [
        &save(&cluster, "s3://backups/a.db"),
        &save(&cluster, "s3://backups/a.db --keep 1"),
        "snapshot list s3://backups",
        "snapshot restore s3://backups/a.db",
    ] {
        storage
            .fails(
                line,
                &[("AWS_SECRET_ACCESS_KEY", "wrong")],
                "SignatureDoesNotMatch",
            )
            .await;
        storage
            .fails(&line.replace("backups", "missing"), &[], "NoSuchBucket")
            .await;
    }
    storage
        .fails("snapshot restore s3://backups/a.db", &[], "NoSuchKey")
        .await;
    assert!(!storage.directory.path().join("default.conclave").exists());
}

#[tokio::test]
#[ignore = ".ci/run object_storage"]
async fn a_silent_server_fails_commands_but_no_member() {
    let silent = TcpListener::bind("127.0.0.1:0").unwrap();
    let storage = Storage::at(format!("http://{}", silent.local_addr().unwrap()));
    let listing = storage.begin("snapshot list s3://backups", &[]);
    let mut cluster = storage.member("1");
    cluster.leader().await;
    assert_eq!(cluster.run(["kv", "put", "a", "1"]).await.code, 0);
    assert_eq!(cluster.stop(0).await, 0);
    let listed = listing.ended_within(4 * TIMEOUT).await;
    assert!(listed.error_message().contains("timed out"), "{listed:?}");
}

#[tokio::test]
async fn neither_a_web_page_nor_a_wrong_setting_looks_like_an_empty_bucket() {
    let web = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = web.local_addr().unwrap().to_string();
    thread::spawn(move || {
        for mut stream in web.incoming().flatten() {
            BufReader::new(&stream)
                .lines()
                .map_while(Result::ok)
                .find(String::is_empty);
            stream
                .write_all(b"HTTP/1.0 200 OK\r\nContent-Length: 7\r\n\r\n<html/>")
                .ok();
        }
    });
    let (storage, list) = (
        Storage::at(format!("http://{address}")),
        "snapshot list s3://backups",
    );
    storage.fails(list, &[], "not an S3 server").await;
    for wrong in [
        ("AWS_ENDPOINT_URL", address.as_str()),
        ("AWS_REGION", "US East"),
        ("AWS_ACCESS_KEY_ID", "a\nb"),
    ] {
        storage.fails(list, &[wrong], wrong.0).await;
    }
    File::create(storage.directory.path().join("empty")).unwrap();
    let secure = format!("https://{address}");
    storage
        .fails(
            list,
            &[("AWS_ENDPOINT_URL", &secure), ("AWS_CA_BUNDLE", "empty")],
            "PEM",
        )
        .await;
    storage
        .fails("snapshot status s3://backups/", &[], "names no file")
        .await;
    storage
        .fails("snapshot list s3:/backups", &[], "expected s3://")
        .await;
}
