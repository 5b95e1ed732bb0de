//! Copes with a wrong record for a server's own host name.
//!
//! The list says `c=http://c.example:2380`, and the other machines resolve that name correctly. But
//! on machine c, Debian's `/etc/hosts` maps it to 127.0.1.1. Or c has just booted, and the DNS has
//! no record yet, or still that of its predecessor.
//!
//! A loopback address says nothing about where the name leads for others, so the server takes it to
//! lead here, and leaves the check to the member that adds it. A missing or foreign address
//! cannot be listened on, so the server waits for the right one. It never listens anywhere else
//! instead, since that could expose it to a network that the operator has not chosen.

use std::{error::Error as _, io::ErrorKind, net::IpAddr, time::Duration};

use futures_util::future::join_all;
use tokio::{net::lookup_host, time};

use super::local_state::LocalState;
use crate::{
    config::options::{Address, Url},
    net::BindError,
    server::ServerError,
};

/// A lookup that takes longer has gone to a name server, and so not found a loopback entry.
const HOSTS_FILE_WITHIN: Duration = Duration::from_secs(1);

/// Whether the host is a name, rather than an address or `localhost`.
fn is_name(url: &Url) -> bool {
    url.host() != "localhost" && url.host().parse::<IpAddr>().is_err()
}

/// The loopback address to which this machine resolves the name, if it knows no other.
async fn loopback_of(url: &Url) -> Option<IpAddr> {
    if !is_name(url) {
        return None;
    }
    let found = time::timeout(HOSTS_FILE_WITHIN, lookup_host((url.host(), url.port()))).await;
    let addresses = Vec::from_iter(found.ok()?.ok()?.map(|it| it.ip()));
    let first = addresses.first().copied();
    first.filter(|_| addresses.iter().all(IpAddr::is_loopback))
}

/// The server's position on the list, and the loopback address to which its name resolves. `None`
/// also if all the other names do, since the servers then share one machine.
pub(super) async fn on_loopback(local: &LocalState) -> Option<(usize, IpAddr)> {
    let position = local.position()?;
    let address = loopback_of(&local.list[position].1).await?;
    let all = join_all(local.list.iter().map(|it| loopback_of(&it.1))).await;
    (all.len() == 1 || all.contains(&None)).then_some((position, address))
}

/// Advice for a server that listens for peers only at its name, if that resolves to loopback.
pub(super) async fn unreachable(local: &LocalState) -> Option<String> {
    let url = local.listed_url()?;
    let has_host = |it: &Address| it.url().is_some_and(|it| it.host() == url.host());
    if !local.settings.listen_peer.iter().all(has_host) {
        return None;
    }
    let (_, address) = on_loopback(local).await?;
    Some(format!(
        "this machine resolves {} to {address}, so no other machine can reach this server; set \
         --listen-peer-urls to its address on the network, and restart",
        url.host()
    ))
}

/// The addresses that a server may have to wait for: those with the host of its own entry.
#[derive(Clone, Debug)]
pub(super) struct AwaitedHost(Option<String>);

impl AwaitedHost {
    /// An IP address that an operator has set, and that is not local, is a mistake, and so is not
    /// awaited. The list's entry is the default of `--listen-peer-urls` if `is_default`.
    pub(super) fn new(listed: Option<&Url>, is_default: bool) -> Self {
        let url = listed.filter(|it| is_default || is_name(it));
        Self(url.map(|it| it.host().to_owned()))
    }

    /// Why the server waits, if the error is that such an address is unknown or not local.
    pub(super) fn reason(&self, error: &ServerError) -> Option<String> {
        let url = match error {
            ServerError::Bind(BindError::UnknownHost { url, .. }) => url,
            ServerError::Bind(BindError::Failed { address, source })
                if source.kind() == ErrorKind::AddrNotAvailable =>
            {
                address.url()?
            }
            _ => return None,
        };
        let host = self.0.as_deref()?;
        let cause = error.source()?;
        (host == url.host()).then(|| {
            format!(
                "{host} does not lead to this machine ({error}: {cause}); correct the DNS or \
                 --name, or set --listen-peer-urls to an address of this machine"
            )
        })
    }
}
