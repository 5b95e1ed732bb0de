//! The ways from a client to the members. The proxies run the configurations in `contrib/proxies`.

use std::{
    fs,
    path::{Path, PathBuf},
    process::Command,
};

use conclave_harness::{Directory, Process};
use conclave_testkit::{eventually, free_ports, in_repository, require};
use tokio::net::TcpStream;

/// The addresses in the configurations.
const MEMBERS: [&str; 3] = ["10.0.0.1:2379", "10.0.0.2:2379", "10.0.0.3:2379"];
const FRONT: &str = "10.0.0.100:2379";
const JSON_FRONT: &str = "10.0.0.100:8379";

/// Runs nginx as one process that writes only to its own directory. All limits have their defaults.
const NGINX_MAIN: &str = "
daemon off;
master_process off;
pid nginx.pid;
events {}
http {
    access_log access.log;
    client_body_temp_path body;
    proxy_temp_path proxy;
    fastcgi_temp_path fastcgi;
    uwsgi_temp_path uwsgi;
    scgi_temp_path scgi;
    include nginx.conf;
}";

#[derive(Clone, Copy, PartialEq)]
pub enum Way {
    Direct,
    Haproxy,
    Nginx,
}

#[derive(Clone, Copy, PartialEq)]
pub enum Protocol {
    Grpc,
    Json,
}

/// What a client connects to. A proxy is killed on drop, and its logs are kept if the test failed.
pub struct Front {
    pub endpoints: Vec<String>,
    _proxy: Option<(Process, Directory)>,
}

impl Way {
    /// Whether its proxy is missing. If so, reports the test as skipped.
    pub fn is_missing(self) -> bool {
        self.program().is_some_and(|path| require(&path).is_none())
    }

    fn program(self) -> Option<PathBuf> {
        match self {
            Self::Direct => None,
            Self::Haproxy => Some(in_repository("target/tools/haproxy/usr/sbin/haproxy")),
            Self::Nginx => Some(in_repository("target/tools/nginx/usr/sbin/nginx")),
        }
    }

    /// Starts the proxy for up to three members, and waits until it listens.
    pub async fn to(self, members: &[String], protocol: Protocol) -> Front {
        let Some(mut command) = self.program().map(Command::new) else {
            return Front {
                endpoints: members.to_vec(),
                _proxy: None,
            };
        };
        let directory = Directory::new("proxy");
        let (path, ports) = (directory.path(), free_ports(2));
        let [front, json_front] = [0, 1].map(|index| format!("127.0.0.1:{}", ports[index]));
        let mut addresses = vec![(FRONT, &front), (JSON_FRONT, &json_front)];
        addresses.extend(MEMBERS.into_iter().zip(members));
        if self == Self::Haproxy {
            configure(path, "haproxy.cfg", &addresses);
            command.args(["-db", "-f", "haproxy.cfg"]);
        } else {
            configure(path, "nginx.conf", &addresses);
            fs::write(path.join("main.conf"), NGINX_MAIN).unwrap();
            command.arg("-p").arg(path);
            command.args(["-e", "stderr", "-c", "main.conf"]);
        }
        let process = Process::start(path, command.current_dir(path));
        let endpoint = match (self, protocol) {
            (Self::Nginx, Protocol::Json) => json_front,
            _ => front,
        };
        eventually(&format!("the proxy in {}", path.display()), || async {
            TcpStream::connect(&endpoint).await.ok()
        })
        .await;
        Front {
            endpoints: vec![endpoint],
            _proxy: Some((process, directory)),
        }
    }
}

fn configuration(name: &str) -> String {
    fs::read_to_string(in_repository("contrib/proxies").join(name)).unwrap()
}

/// Copies a configuration with other addresses, and without the members that got none.
fn configure(directory: &Path, name: &str, addresses: &[(&str, &String)]) {
    let mut text = configuration(name);
    for (example, real) in addresses {
        text = text.replace(example, real);
    }
    let lines = text.split_inclusive('\n');
    let used = lines.filter(|line| !MEMBERS.iter().any(|member| line.contains(member)));
    fs::write(directory.join(name), String::from_iter(used)).unwrap();
}

#[test]
fn the_manual_shows_the_tested_configurations() {
    let page = fs::read_to_string(in_repository("docs/operating/proxies.md")).unwrap();
    for name in ["haproxy.cfg", "nginx.conf"] {
        let block = format!("\n{}```\n", configuration(name));
        assert!(page.contains(&block), "the page differs from {name}");
    }
}
