//! Binds a server's addresses and selects the TLS mode of each.

use crate::{
    config::{
        options::{Address, Settings},
        tls::{Port, Tls},
    },
    metrics::Metrics,
    net::{
        self, Bound,
        acceptor::{Acceptor, TlsMode},
    },
    server::error::ServerError,
};
use conclave_tls::Acceptor as TlsAcceptor;
use std::{
    net::{SocketAddr, TcpListener as StdListener},
    path::Path,
    sync::Arc,
};

/// A listening socket and its acceptor.
pub(crate) type Listener = (StdListener, Arc<Acceptor>);

/// A server's listen addresses, including ports chosen by the OS.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Addresses {
    /// Client addresses.
    pub clients: Vec<SocketAddr>,
    /// Peer addresses.
    pub peers: Vec<SocketAddr>,
    /// Addresses that serve only metrics and health.
    pub metrics: Vec<SocketAddr>,
}

impl Addresses {
    pub(crate) fn of(clients: &[Listener], peers: &[Listener], metrics: &[Listener]) -> Self {
        Self {
            clients: local_addresses(clients),
            peers: local_addresses(peers),
            metrics: local_addresses(metrics),
        }
    }
}

/// Binds each address. An address listed with and without TLS gets one socket that accepts both.
pub(crate) fn bind_all(addresses: &[Address]) -> Result<Vec<(Bound, TlsMode)>, ServerError> {
    let mut bound: Vec<(Bound, TlsMode)> = Vec::new();
    for (index, address) in addresses.iter().enumerate() {
        let other = address.clone().with_tls(!address.is_tls());
        let is_chosen_later = address.url().is_some_and(|url| url.port() == 0);
        let is_first = !addresses[..index].contains(&other);
        let mode = if addresses.contains(&other) && !is_chosen_later {
            TlsMode::Both
        } else if address.is_tls() {
            TlsMode::Tls
        } else {
            TlsMode::Plain
        };
        if is_first || is_chosen_later {
            bound.push((net::bind(address)?, mode));
        }
    }
    Ok(bound)
}

pub(crate) fn listen_all(
    bound: Vec<(Bound, TlsMode)>,
    acceptor: impl Fn(TlsMode) -> Arc<Acceptor>,
) -> Result<Vec<Listener>, ServerError> {
    let listen = |(bound, mode): (Bound, TlsMode)| Ok((bound.listen()?, acceptor(mode)));
    bound.into_iter().map(listen).collect()
}

fn tls_acceptor(
    tls: &Option<Tls>,
    data_dir: &Path,
) -> Result<Option<Arc<TlsAcceptor>>, ServerError> {
    let acceptor = tls.as_ref().map(|tls| tls.acceptor(data_dir)).transpose()?;
    Ok(acceptor.map(Arc::new))
}

fn local_addresses(listeners: &[Listener]) -> Vec<SocketAddr> {
    let addresses = listeners.iter().map(|(listener, _)| listener.local_addr());
    addresses.filter_map(Result::ok).collect()
}

/// Returns a factory for client acceptors by TLS mode.
pub(crate) fn client_acceptors(
    settings: &Settings,
    metrics: &Arc<Metrics>,
) -> Result<impl Fn(TlsMode) -> Arc<Acceptor> + use<>, ServerError> {
    let tls = tls_acceptor(&settings.client_tls, &settings.data_dir)?;
    let names_users = settings
        .client_tls
        .as_ref()
        .is_some_and(|tls| tls.names_users)
        .then_some(settings.access.client_cert_user);
    let needs_users = settings.open_client_address().is_some();
    let metrics = Arc::clone(metrics);
    Ok(move |mode| {
        let tls = tls.clone();
        let metrics = Arc::clone(&metrics);
        let mut acceptor = Acceptor::new(Port::Clients, mode, tls, metrics);
        acceptor.names_users = names_users;
        acceptor.needs_users = needs_users;
        Arc::new(acceptor)
    })
}

/// Returns a factory for peer acceptors by TLS mode.
pub(crate) fn peer_acceptors(
    settings: &Settings,
    metrics: &Arc<Metrics>,
) -> Result<impl Fn(TlsMode) -> Arc<Acceptor>, ServerError> {
    let tls = tls_acceptor(&settings.peer_tls, &settings.data_dir)?;
    Ok(move |mode| Acceptor::for_peers(settings, mode, tls.clone(), Arc::clone(metrics)).into())
}
