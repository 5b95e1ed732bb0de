//! Compares servers with and without I/O threads, which machines with two cores never start by
//! themselves.

use std::{
    fs,
    io::{self, Read as _, Write as _},
    net::TcpStream,
    time::Duration,
};

use conclave_client::Put;
use conclave_harness::{Cluster, Directory};
use conclave_testkit::{TIMEOUT, becomes_true, eventually, free_ports, http_get};
use rustix::process::Signal;

use crate::support::disks::Shimmed;

/// How long a test waits for a response that must not come.
const SILENCE: Duration = Duration::from_secs(1);

/// An HTTP/2 connection that only pings, as etcd's clients do to find out whether a server is alive.
struct Pinger {
    stream: TcpStream,
    sent: u64,
}

impl Pinger {
    fn connect(port: u16) -> Self {
        let mut stream = TcpStream::connect(("127.0.0.1", port)).unwrap();
        stream
            .write_all(b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n")
            .unwrap();
        let empty_settings = [0, 0, 0, 4, 0, 0, 0, 0, 0];
        stream.write_all(&empty_settings).unwrap();
        Self { stream, sent: 0 }
    }

    fn ping(&mut self) {
        self.sent += 1;
        let header = [0, 0, 8, 6, 0, 0, 0, 0, 0];
        self.stream
            .write_all(&[&header[..], &self.sent.to_be_bytes()].concat())
            .unwrap();
    }

    /// Waits for the response to the last ping, which repeats its payload.
    fn response(&mut self, timeout: Duration) -> io::Result<()> {
        self.stream.set_read_timeout(Some(timeout))?;
        loop {
            let mut header = [0; 9];
            self.stream.read_exact(&mut header)?;
            let mut payload = vec![0; u16::from_be_bytes([header[1], header[2]]).into()];
            self.stream.read_exact(&mut payload)?;
            if payload == self.sent.to_be_bytes() {
                return Ok(());
            }
        }
    }

    /// Pings until a ping goes unanswered.
    fn await_silence(&mut self) {
        let is_silent = || {
            self.ping();
            self.response(SILENCE).is_err()
        };
        assert!(becomes_true(TIMEOUT, is_silent));
    }
}

fn count_io_threads(cluster: &Cluster) -> usize {
    let threads = fs::read_dir(format!("/proc/{}/task", cluster.pid(0))).unwrap();
    let names =
        threads.filter_map(|thread| fs::read_to_string(thread.ok()?.path().join("comm")).ok());
    names
        .filter(|name| name.starts_with("conclave-io-"))
        .count()
}

#[tokio::test]
async fn the_setting_chooses_the_number_of_threads_and_the_log_shows_it() {
    for (flags, count) in [(&["--io-threads=0"], 0), (&["--io-threads=3"], 3)] {
        let cluster = Cluster::start_with("io-threads", 1, flags);
        cluster.leader().await;
        assert_eq!(count_io_threads(&cluster), count);
        let log = cluster.log(0);
        let first = log.lines().next().unwrap();
        assert!(first.contains(&format!("io_threads={count}")), "{log}");
    }
    let directory = Directory::new("io-threads");
    for count in ["65", "-1", "many"] {
        let ended = directory.run(&format!("serve --io-threads {count}")).await;
        assert_eq!(ended.code, 64);
        assert!(ended.error_message().contains("--io-threads"), "{ended:?}");
    }
}

#[tokio::test]
async fn a_hung_sync_silences_a_server_without_io_threads() {
    falls_silent_and_recovers(0).await;
}

#[tokio::test]
async fn a_hung_sync_silences_a_server_with_io_threads() {
    falls_silent_and_recovers(2).await;
}

async fn falls_silent_and_recovers(io_threads: usize) {
    let mode = format!("--io-threads={io_threads}");
    let probes = free_ports(1)[0];
    let listen = format!("--listen-metrics-urls=http://127.0.0.1:{probes}");
    let flags = Vec::leak(vec![&*mode.leak(), listen.leak()]);
    let Some(mut shimmed) = Shimmed::start_on("silent", ("hold", ""), 1, flags) else {
        return;
    };
    shimmed.cluster.leader().await;
    // Threads take connections in turn, so each gets one.
    let mut pingers = [(); 2].map(|()| Pinger::connect(shimmed.cluster.ports(0).0));
    for pinger in &mut pingers {
        pinger.ping();
        pinger.response(TIMEOUT).unwrap();
    }

    hang(&shimmed, 1).await;
    pingers.iter_mut().for_each(Pinger::await_silence);
    assert!(http_get(probes, "/metrics").is_some_and(|page| page.contains("conclave_")));

    shimmed.restore(0);
    for pinger in &mut pingers {
        pinger.response(TIMEOUT).unwrap();
    }
    let kv = shimmed.cluster.client().kv();
    eventually("a write", async || kv.put(Put::new("after", "")).await.ok()).await;

    hang(&shimmed, 2).await;
    pingers[0].await_silence();
    shimmed.cluster.signal(0, Signal::TERM);
    // I/O threads wake up to send their clients away. The node's thread cannot.
    let has_woken = pingers[0].response(TIMEOUT).is_ok();
    assert_eq!(has_woken, io_threads > 0);
    assert_eq!(shimmed.cluster.ended(0).await, 0);
}

/// Makes a write hang, and waits until the server has logged that so many times.
async fn hang(shimmed: &Shimmed, times: usize) {
    shimmed.disturb(0);
    let kv = shimmed.cluster.client().kv();
    let put = tokio::spawn(async move { kv.put(Put::new("hung", "")).await });
    let has_logged = async || {
        let log = shimmed.cluster.log(0);
        (log.matches("a write of the log hangs").count() == times).then_some(())
    };
    eventually("a warning", has_logged).await;
    put.abort();
}
