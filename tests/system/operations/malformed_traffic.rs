//! Tests garbage input on the ports of a running cluster.

use std::{
    io::{Read as _, Write as _},
    net::{Shutdown, TcpStream},
    time::Duration,
};

use conclave_harness::Cluster;
use rustix::process::Signal;

const PREFACE: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n";

/// Returns deterministic pseudo-random bytes (xorshift).
fn noise(seed: u64, count: usize) -> Vec<u8> {
    let mut state = seed;
    let byte = || {
        state ^= state << 13;
        state ^= state >> 7;
        state ^= state << 17;
        state.to_le_bytes()[3]
    };
    std::iter::repeat_with(byte).take(count).collect()
}

/// Encodes an HTTP/2 frame header.
fn frame(length: u32, kind: u8, flags: u8, stream: u32) -> Vec<u8> {
    let length = length.to_be_bytes();
    let head = [&length[1..], &[kind, flags], &stream.to_be_bytes()];
    head.concat()
}

/// Returns malformed inputs.
fn garbage() -> Vec<Vec<u8>> {
    let after_preface = |rest: &[u8]| [PREFACE, &frame(0, 4, 0, 0), rest].concat();
    let many_resets: Vec<u8> = (0..5_000_u32)
        .flat_map(|n| [frame(4, 3, 0, 2 * n + 1), vec![0, 0, 0, 8]].concat())
        .collect();
    vec![
        noise(1, 1),
        noise(2, 100_000),
        vec![0; 100_000],
        vec![0xff; 100_000],
        PREFACE[..10].to_vec(),
        [PREFACE, &noise(3, 10_000)].concat(),
        after_preface(&noise(4, 10_000)),
        // A truncated 16 MiB frame.
        after_preface(&[frame(0xff_ffff, 0, 0, 1), noise(5, 1_000)].concat()),
        // Headers that do not decode, and headers that never end.
        after_preface(&[frame(100, 1, 4, 1), noise(6, 100)].concat()),
        after_preface(&[frame(100, 1, 0, 1), vec![0x40; 100]].concat()),
        // Invalid settings, and a window overflow.
        after_preface(&[frame(6, 4, 0, 0), vec![0, 4, 0xff, 0xff, 0xff, 0xff]].concat()),
        after_preface(&[frame(4, 8, 0, 0), vec![0x7f, 0xff, 0xff, 0xff]].concat()),
        after_preface(&many_resets),
        b"GET / HTTP/1.1\r\n\r\n".to_vec(),
        [
            b"GET /".to_vec(),
            vec![b'a'; 200_000],
            b" HTTP/1.1\r\n\r\n".to_vec(),
        ]
        .concat(),
        b"POST /conclave.v1.Lock/Acquire HTTP/1.1\r\nHost: x\r\nContent-Type: application/grpc\r\n\
          Content-Length: 9999999999\r\n\r\n\x00\xff\xff\xff\xff"
            .to_vec(),
    ]
}

/// Sends `bytes`, then shuts down the write side unless `stay` is set.
fn send(port: u16, bytes: &[u8], stay: bool) -> TcpStream {
    let mut stream = TcpStream::connect(("127.0.0.1", port)).unwrap();
    let moment = Some(Duration::from_millis(20));
    stream.set_write_timeout(moment).unwrap();
    stream.set_read_timeout(moment).unwrap();
    // The server may hang up at any time.
    stream.write_all(bytes).ok();
    if !stay {
        stream.shutdown(Shutdown::Write).ok();
    }
    stream.read_exact(&mut [0]).ok();
    stream
}

#[tokio::test]
async fn garbage_on_client_and_peer_ports_does_not_disturb_the_cluster() {
    let mut cluster = Cluster::start("garbage", 3);
    let leader = cluster.leader().await;
    let term = |status: &serde_json::Value| status["servers"][0]["term"].clone();
    let before = cluster.run(["status", "-o", "json"]).await.json();
    let holder = cluster.begin(["lock", "held", "--ttl", "2s"]);
    holder.printed("token").await;
    let lock = cluster.lock("held").await;

    let mut open = Vec::new();
    for node in 0..3 {
        let (client, peer) = cluster.ports(node);
        for port in [client, peer] {
            for bytes in garbage() {
                drop(send(port, &bytes, false));
                open.push(send(port, &bytes, true));
                tokio::task::yield_now().await;
            }
            open.extend((0..50).map(|_| TcpStream::connect(("127.0.0.1", port)).unwrap()));
        }
    }
    let other = cluster.run(["lock", "other", "--", "true"]).await;
    assert_eq!(other.code, 0, "{other:?}");
    drop(open);

    assert_eq!(
        cluster.lock("held").await["holder"]["key"],
        lock["holder"]["key"]
    );
    assert_eq!(cluster.leader().await, leader);
    let after = cluster.run(["status", "-o", "json"]).await.json();
    assert_eq!(term(&before), term(&after), "nobody was elected anew");
    holder.signal(Signal::TERM);
    assert_eq!(holder.ended().await.code, 0, "never lost");
    for node in 0..3 {
        assert!(cluster.is_running(node));
        assert!(!cluster.log(node).contains("panicked"), "n{node}");
    }
}
