//! Clients that write keys and contend for one lock.
//!
//! A client that fails over might never meet a server that wrongly serves. So each machine has one
//! that uses only its server, whatever that is doing.

use std::{
    net::Ipv4Addr,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    thread::{self, JoinHandle},
    time::{Duration, Instant},
};

use conclave_testkit::machines::{Api, Server};

use super::records::{Records, Span};

const LOCK: &str = "deploy";
/// A lock whose holder cannot reach its server stays taken for this long.
const TTL: Duration = Duration::from_secs(2);
/// Most of a client's time, so that two clusters soon have holders at once.
const HOLD: Duration = Duration::from_millis(300);
const RETRY_AFTER: Duration = Duration::from_millis(200);

/// A client's thread. Dropping it waits until its last operation is recorded.
#[derive(Debug)]
pub(super) struct Client {
    stops: Arc<AtomicBool>,
    thread: Option<JoinHandle<()>>,
}

impl Client {
    pub(super) fn start(server: &Server, records: &Arc<Records>) -> Self {
        let (api, address) = (server.api(), server.machine.address);
        let (stops, records) = (Arc::new(AtomicBool::new(false)), Arc::clone(records));
        let is_stopped = Arc::clone(&stops);
        let thread = thread::spawn(move || {
            while !is_stopped.load(Ordering::Relaxed) {
                let is_served =
                    write(api, address, &records) && hold_lock(api, address, &records).is_some();
                if !is_served {
                    thread::sleep(RETRY_AFTER);
                }
            }
        });
        Self {
            stops,
            thread: Some(thread),
        }
    }
}

impl Drop for Client {
    fn drop(&mut self) {
        self.stops.store(true, Ordering::Relaxed);
        // A panic has been printed already.
        drop(self.thread.take().map(JoinHandle::join));
    }
}

fn write(api: Api, server: Ipv4Addr, records: &Records) -> bool {
    let (key, from) = (records.new_key(), Instant::now());
    let is_acknowledged = api.put(&key);
    if is_acknowledged {
        let until = Instant::now();
        records.wrote(server, key, Span { from, until });
    }
    is_acknowledged
}

/// `None` if the server opens no session.
fn hold_lock(api: Api, server: Ipv4Addr, records: &Records) -> Option<()> {
    let asked_at = Instant::now();
    let session = api.open_session(TTL)?;
    if api.acquire(session, LOCK).is_some() {
        let from = Instant::now();
        thread::sleep(HOLD);
        // The session cannot have begun before it was asked for.
        let until = Instant::now().min(asked_at + TTL);
        records.held(server, asked_at, Span { from, until });
    }
    api.close_session(session);
    Some(())
}
