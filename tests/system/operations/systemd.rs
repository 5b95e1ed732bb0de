//! Tests `conclave serve` as a system service: systemd notifications, limits and permissions.

use std::{
    fs,
    net::TcpStream,
    os::{
        linux::net::SocketAddrExt as _,
        unix::{
            fs::{PermissionsExt as _, chown},
            net::{SocketAddr, UnixDatagram},
            process::CommandExt as _,
        },
    },
    process::Command,
};

use conclave_harness::{Directory, Process};
use conclave_testkit::TIMEOUT;
use rustix::process::{Signal, geteuid};

use super::serve_command::{alone, status};

#[tokio::test]
async fn systemd_is_notified_when_the_server_is_ready_and_when_it_stops() {
    let directory = Directory::new("serve-notify");
    let path = directory.path().join("notify");
    let name = format!("conclave-{}", std::process::id());
    let file = UnixDatagram::bind(&path).unwrap();
    let abstract_address = SocketAddr::from_abstract_name(&name).unwrap();
    let unnamed = UnixDatagram::bind_addr(&abstract_address).unwrap();
    for (socket, address) in [
        (file, path.display().to_string()),
        (unnamed, format!("@{name}")),
    ] {
        socket.set_read_timeout(Some(TIMEOUT)).unwrap();
        let mut buffer = [0; 64];
        let mut receive = || {
            let length = socket.recv(&mut buffer).unwrap();
            String::from_utf8_lossy(&buffer[..length]).into_owned()
        };
        let (mut command, client) = alone(&directory);
        command.env("NOTIFY_SOCKET", address);
        let server = Process::start(directory.path(), &mut command);
        assert_eq!(receive(), "READY=1");
        TcpStream::connect(client.trim_start_matches("http://")).unwrap();
        server.signal(Signal::TERM);
        assert_eq!(receive(), "STOPPING=1");
        assert_eq!(server.ended().await.code, 0);
        fs::remove_dir_all(directory.path().join("data")).unwrap();
    }
}

/// An administrator may create the service user's directory inside a private one.
#[tokio::test]
async fn the_parent_of_the_data_directory_may_be_unreadable() {
    const NOBODY: u32 = 65_534;
    let directory = Directory::new("serve-parent");
    let parent = directory.path().join("closed");
    let data = parent.join("data");
    fs::create_dir_all(&data).unwrap();
    let (mut command, client) = alone(&directory);
    if geteuid().is_root() {
        // Root can read any directory.
        chown(&data, Some(NOBODY), Some(NOBODY)).unwrap();
        command.uid(NOBODY).gid(NOBODY);
    }
    fs::set_permissions(&parent, fs::Permissions::from_mode(0o311)).unwrap();
    command.arg("--data-dir").arg(&data);
    let server = Process::start(directory.path(), &mut command);
    status(&directory, &client).await;
    drop(server);
    fs::set_permissions(&parent, fs::Permissions::from_mode(0o700)).unwrap();
}

/// Exceeding the limit raises a signal, which by default kills the process silently.
#[tokio::test]
async fn a_file_size_limit_is_reported_as_the_cause_of_a_failed_start() {
    let directory = Directory::new("serve-limit");
    let (server, _) = alone(&directory);
    let mut command = Command::new("sh");
    command
        .args(["-c", "ulimit -f 100; exec \"$0\" \"$@\""])
        .arg(server.get_program())
        .args(server.get_args())
        .current_dir(directory.path());
    let ended = Process::start(directory.path(), &mut command).ended().await;
    assert_eq!(ended.code, 1, "{ended:?}");
    assert!(ended.error_message().contains("ulimit -f"), "{ended:?}");
}
