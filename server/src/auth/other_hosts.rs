//! Keeps other hosts out of a cluster without users, unless the operator trusts the network.
//!
//! A member refuses to found such a cluster. But it can still find itself in one: after `auth disable`,
//! after a restore, or because it has joined one. An exit would then keep a healthy cluster down, and
//! nobody could enable authentication.
//!
//! So the member runs, and rejects each call of an [`OtherHost`] for as long as there are no users. It
//! makes one exception, for `conclave auth enable --create-root` from another machine: a caller whose
//! token has the password that the member's own settings give to root.

use std::{io, net::SocketAddr, time::Duration};

use aws_lc_rs::constant_time::verify_slices_are_equal;
use tokio::{net::TcpStream, sync::Mutex, time};

use crate::config::options::RootPassword;

/// Each wrong password delays all later attempts by this much, about as long as bcrypt takes.
const WRONG_PASSWORD_PAUSE: Duration = Duration::from_millis(100);

/// Marks the requests of a connection that needs the cluster to have users: it comes from another host,
/// has no certificate, and the network is not trusted.
#[derive(Clone, Copy, Debug)]
pub(crate) struct OtherHost;

impl OtherHost {
    /// `None` for a connection from this machine.
    pub(crate) fn of(stream: &TcpStream) -> Option<Self> {
        let ip = |address: SocketAddr| address.ip().to_canonical();
        match (stream.peer_addr().map(ip), stream.local_addr().map(ip)) {
            (Ok(from), Ok(own)) if from.is_loopback() || from == own => None,
            // A Unix socket.
            (Err(error), _) if error.kind() == io::ErrorKind::InvalidInput => None,
            _ => Some(Self),
        }
    }
}

/// Whether this is the token of that password.
pub(crate) async fn knows(password: &RootPassword, token: &str) -> bool {
    static TURN: Mutex<()> = Mutex::const_new(());
    if !token.starts_with(RootPassword::TOKEN_PREFIX) {
        return false;
    }
    let turn = TURN.lock().await;
    let is_right = verify_slices_are_equal(password.token().as_bytes(), token.as_bytes()).is_ok();
    if !is_right {
        // A task of its own, or a caller could hang up instead of waiting.
        tokio::spawn(async move {
            time::sleep(WRONG_PASSWORD_PAUSE).await;
            drop(turn);
        });
    }
    is_right
}
