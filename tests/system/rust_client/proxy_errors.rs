//! Tests the Rust client behind an nginx that rejects calls or loses responses.

use std::{fs, path::PathBuf, process::Command, time::Duration};

use conclave_client::{Client, Error, NewJob, SessionOptions};
use conclave_harness::{Cluster, Directory, Process};
use conclave_testkit::{TIMEOUT, eventually, free_ports, in_repository, skip};
use rustix::process::Signal;
use tokio::{net::TcpStream, time::timeout};

use crate::support::queues::{stats, until};

const TTL: Duration = Duration::from_secs(60);

struct Nginx {
    program: PathBuf,
    directory: Directory,
    endpoint: String,
}

impl Nginx {
    /// Reports the test as skipped if nginx is missing.
    fn find() -> Option<Nginx> {
        let tools = in_repository("target/tools");
        let program = tools.join("nginx/usr/sbin/nginx");
        if !program.exists() {
            skip(&format!("{} (.ci/tools)", program.display()));
            return None;
        }
        Some(Nginx {
            program,
            directory: Directory::new("nginx"),
            endpoint: format!("127.0.0.1:{}", free_ports(1)[0]),
        })
    }

    /// Handles every request with these directives.
    async fn start(&self, directives: &str) -> Process {
        let (path, endpoint) = (self.directory.path(), &self.endpoint);
        let configuration = format!(
            "daemon off; master_process off; pid nginx.pid; events {{}}
            http {{
                access_log off; client_body_temp_path body; proxy_temp_path proxy;
                fastcgi_temp_path fastcgi; uwsgi_temp_path uwsgi; scgi_temp_path scgi;
                server {{ listen {endpoint} http2; location / {{ {directives} }} }}
            }}"
        );
        fs::write(path.join("nginx.conf"), configuration).unwrap();
        let mut command = Command::new(&self.program);
        command.arg("-p").arg(path);
        let process = Process::start(path, command.args(["-e", "stderr", "-c", "nginx.conf"]));
        eventually("nginx", || async {
            TcpStream::connect(endpoint).await.ok()
        })
        .await;
        process
    }

    fn client(&self) -> Client {
        Client::connect(vec![self.endpoint.clone()]).unwrap()
    }
}

fn pass_to(cluster: &Cluster) -> String {
    format!("grpc_pass grpc://{};", cluster.endpoints()[0])
}

#[tokio::test]
async fn a_permanent_rejection_is_not_retried() {
    let Some(nginx) = Nginx::find() else { return };
    for code in [400, 405, 414, 431] {
        let _process = nginx.start(&format!("return {code};")).await;
        let client = nginx.client();
        let on_stream = client.session(SessionOptions::default()).await.map(drop);
        let alone = client.kv().get("k").await.map(drop);
        for error in [on_stream.unwrap_err(), alone.unwrap_err()] {
            assert!(matches!(error, Error::Server { .. }), "{error:?}");
            assert!(error.to_string().contains(&format!("HTTP {code}")));
        }
    }
}

#[tokio::test]
async fn a_call_that_is_too_large_fails_even_if_it_needs_the_shared_stream() {
    let Some(nginx) = Nginx::find() else { return };
    let cluster = Cluster::ready("too-large", 1).await;
    for limit in [1 << 20, 4 << 10] {
        let directives = format!("client_max_body_size {limit}; {}", pass_to(&cluster));
        let _process = nginx.start(&directives).await;
        let queue = cluster.session(&nginx.client(), TTL).await.queue("q");
        let put = async |bytes| {
            let job = NewJob::new(vec![0; bytes]).attempts(3);
            timeout(TIMEOUT, queue.put(job)).await.unwrap()
        };
        // The second put that fits takes its stream beyond the limit.
        for bytes in [limit, limit - 1] {
            put(limit * 2 / 3).await.unwrap();
            put(limit * 2 / 3).await.unwrap();
            let error = put(bytes).await.unwrap_err();
            assert!(matches!(error, Error::InvalidArgument { .. }), "{error:?}");
            assert!(error.to_string().contains("HTTP 413"), "{error}");
        }
    }
    assert_eq!(stats(&cluster, "q").await["ready"], 8);
}

#[tokio::test]
async fn a_release_outlasts_a_missing_route() {
    let Some(nginx) = Nginx::find() else { return };
    let cluster = Cluster::ready("missing-route", 1).await;
    let process = nginx.start(&pass_to(&cluster)).await;
    let session = cluster.session(&nginx.client(), TTL).await;
    let held = session.lock("a").await.unwrap();
    drop(process);
    let process = nginx.start("return 404;").await;
    let mut release = tokio::spawn(held.release());
    assert!(timeout(Duration::from_secs(2), &mut release).await.is_err());
    drop(process);
    let _process = nginx.start(&pass_to(&cluster)).await;
    timeout(TIMEOUT, release).await.unwrap().unwrap().unwrap();
}

#[tokio::test]
async fn a_take_keeps_waiting_if_the_claims_of_a_lost_response_have_ended() {
    let Some(nginx) = Nginx::find() else { return };
    let cluster = Cluster::ready("lost-claims", 1).await;
    let (client, pass) = (cluster.client(), pass_to(&cluster));
    let direct = cluster.session(&client, TTL).await.queue("q");
    let process = nginx.start(&pass).await;
    let queue = cluster.session(&nginx.client(), TTL).await.queue("q");
    let take = tokio::spawn(queue.take().into_future());
    until(&cluster, "q", "waiting", 1).await;
    process.signal(Signal::STOP);
    let first = direct.put("first").await.unwrap().number;
    until(&cluster, "q", "claimed", 1).await;
    client.queues().cancel(&[first]).await.unwrap();
    direct.put("second").await.unwrap();
    drop(process);
    let _process = nginx.start(&pass).await;
    let claims = timeout(TIMEOUT, take).await.unwrap().unwrap().unwrap();
    assert_eq!(claims[0].body(), "second");
}
