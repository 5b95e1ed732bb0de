//! Keeps calls away from servers before 0.1.7.
//!
//! A server silently drops the fields of a gRPC request that it does not know, so an old one could
//! grant a lock without its minimum hold. No call of the native API therefore runs on a server that
//! has not shown its version:
//!
//! - Until a call has succeeded on a [shared stream](super::multiplexer), each is named `METHOD@10`,
//!   which older servers do not know. That costs no round trip. A success proves the stream, and the
//!   connection that carries it.
//! - Any other call is sent only on a proven connection. On a new one, it first asks for the server's
//!   status. Sessions are opened on a shared stream, so mainly a program's first call without a
//!   session waits for that.
//!
//! tonic reconnects unnoticed, and may then reach another server. So a [`Proof`] ends with its
//! connection, and is checked once more when the connection asks for the call's message. A proxy that
//! spreads the calls of one connection over old and new servers defeats the second rule, but not the
//! first.
//!
//! The status, the health checks and etcd's API need no proof. Operators can thus look at an old
//! cluster, and keys also work on etcd.

use std::{
    pin::Pin,
    sync::{
        Arc, Mutex, MutexGuard, PoisonError,
        atomic::{AtomicBool, Ordering},
    },
    task::{Context, Poll},
};

use bytes::Bytes;
use conclave_proto::v1::{MethodCall, call::Request};
use prost::Message as _;
use tonic::{Status, body::Body, codegen::Body as HttpBody};

/// The apply version of the oldest server that the client supports.
const SUFFIX: &str = "@10";
const OLDEST: [u32; 3] = [0, 1, 7];

pub(crate) fn is_supported(version: &str) -> bool {
    let numbers = version.split(['.', '-', '+']).take(OLDEST.len());
    numbers.map_while(|it| it.parse::<u32>().ok()).ge(OLDEST)
}

/// Whether the gRPC call with this path may be sent only on a proven connection.
pub(super) fn needs_proof(path: &str) -> bool {
    let method = path.strip_prefix("/conclave.v1.");
    method.is_some_and(|it| !matches!(it, "Channel/Connect" | "Cluster/Status"))
}

/// The same call under a name that an old server rejects.
pub(super) fn with_version(request: Request) -> Request {
    let (name, request) = match &request {
        Request::OpenSession(it) => ("Session/Open", it.encode_to_vec().into()),
        Request::RenewSession(it) => ("Session/Renew", it.encode_to_vec().into()),
        Request::CloseSession(it) => ("Session/Close", it.encode_to_vec().into()),
        Request::AcquireLock(it) => ("Lock/Acquire", it.encode_to_vec().into()),
        Request::ReleaseLock(it) => ("Lock/Release", it.encode_to_vec().into()),
        Request::CancelLock(it) => ("Lock/Cancel", it.encode_to_vec().into()),
        Request::Campaign(it) => ("Election/Campaign", it.encode_to_vec().into()),
        Request::Proclaim(it) => ("Election/Proclaim", it.encode_to_vec().into()),
        Request::Resign(it) => ("Election/Resign", it.encode_to_vec().into()),
        Request::Method(it) => (it.name.as_str(), it.request.clone()),
    };
    let name = format!("{name}{SUFFIX}");
    Request::Method(MethodCall { name, request })
}

/// Whether the server on one connection is known to be supported.
#[derive(Debug, Default)]
pub(crate) struct Proof {
    is_given: AtomicBool,
    has_ended: AtomicBool,
}

impl Proof {
    pub(super) fn give(&self) {
        self.is_given.store(true, Ordering::SeqCst);
    }

    pub(super) fn holds(&self) -> bool {
        self.is_given.load(Ordering::SeqCst) && !self.has_ended.load(Ordering::SeqCst)
    }
}

/// The proofs for the successive connections of one tonic channel.
#[derive(Clone, Debug, Default)]
pub(crate) struct Proofs(Arc<Mutex<Latest>>);

#[derive(Debug, Default)]
struct Latest {
    proof: Arc<Proof>,
    is_connected: bool,
}

impl Latest {
    fn end(&mut self) {
        self.proof.has_ended.store(true, Ordering::SeqCst);
        *self = Latest::default();
    }
}

impl Proofs {
    /// The proof for the open connection, or else for the next one.
    pub(super) fn current(&self) -> Arc<Proof> {
        Arc::clone(&self.latest().proof)
    }

    /// Records a new connection, before it carries any call. The previous one may still be open for
    /// the streams that it has.
    pub(super) fn connected(&self) -> Connected {
        let mut latest = self.latest();
        if latest.is_connected {
            latest.end();
        }
        latest.is_connected = true;
        Connected(self.clone(), Arc::clone(&latest.proof))
    }

    fn latest(&self) -> MutexGuard<'_, Latest> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Ends the proof for a connection when it is dropped.
pub(super) struct Connected(Proofs, Arc<Proof>);

impl Drop for Connected {
    fn drop(&mut self) {
        let mut latest = self.0.latest();
        if Arc::ptr_eq(&latest.proof, &self.1) {
            latest.end();
        }
    }
}

/// A request body that fails before its first byte if the call has not got the proven connection.
pub(super) struct Guarded {
    body: Body,
    /// `None` once it was checked.
    proof: Option<Arc<Proof>>,
    was_withheld: Arc<AtomicBool>,
}

impl Guarded {
    pub(super) fn new(body: Body, proof: Arc<Proof>, was_withheld: Arc<AtomicBool>) -> Guarded {
        Guarded {
            body,
            proof: Some(proof),
            was_withheld,
        }
    }
}

impl HttpBody for Guarded {
    type Data = Bytes;
    type Error = Status;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<http_body::Frame<Bytes>, Status>>> {
        if self.proof.take().is_some_and(|proof| !proof.holds()) {
            self.was_withheld.store(true, Ordering::SeqCst);
            self.body = Body::empty();
            return Poll::Ready(Some(Err(Status::cancelled("withheld"))));
        }
        Pin::new(&mut self.body).poll_frame(cx)
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn versions_are_compared_by_their_numbers() {
        for version in ["0.1.7", "0.1.10", "0.2.0-rc.1", "1.0.0"] {
            assert!(is_supported(version), "{version}");
        }
        for version in ["0.1.6", "0.1.0", "0.1", "", "next"] {
            assert!(!is_supported(version), "{version}");
        }
    }

    #[test]
    fn a_proof_ends_when_its_connection_is_closed_or_replaced() {
        let proofs = Proofs::default();
        let first = proofs.current();
        let lingering = proofs.connected();
        first.give();
        assert!(proofs.current().holds());

        let open = proofs.connected();
        first.give();
        assert!(!first.holds() && !proofs.current().holds());
        proofs.current().give();
        drop(lingering);
        assert!(proofs.current().holds());
        drop(open);
        assert!(!proofs.current().holds());
    }
}
