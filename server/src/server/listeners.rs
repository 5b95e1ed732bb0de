//! Binds the addresses of a server, and chooses TLS or plain text for each.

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

/// A listener, and what is spoken there.
pub(crate) type Listener = (StdListener, Arc<Acceptor>);

/// The addresses at which a server listens, with the ports that the system chose.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Addresses {
    /// For clients.
    pub clients: Vec<SocketAddr>,
    /// For the other members.
    pub peers: Vec<SocketAddr>,
    /// Those that serve only metrics and health.
    pub metrics: Vec<SocketAddr>,
}

/// Reserves each address. One that is given with and without TLS is one socket that speaks both.
pub(crate) fn bind_all(addresses: &[Address]) -> Result<Vec<(Bound, TlsMode)>, ServerError> {
    let mut bound: Vec<(Bound, TlsMode)> = Vec::new();
    for (index, address) in addresses.iter().enumerate() {
        let other = address.clone().with_tls(!address.is_tls());
        let is_chosen_later = address.url().is_some_and(|url| url.port() == 0);
        let is_first = !addresses[..index].contains(&other);
        let mode = match address.is_tls() {
            _ if addresses.contains(&other) && !is_chosen_later => TlsMode::Both,
            true => TlsMode::Tls,
            false => TlsMode::Plain,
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

pub(crate) fn local_addresses(listeners: &[Listener]) -> Vec<SocketAddr> {
    let addresses = listeners.iter().map(|(listener, _)| listener.local_addr());
    addresses.filter_map(Result::ok).collect()
}

/// What lets clients in at an address, by what is spoken there.
pub(crate) fn client_acceptors(
    settings: &Settings,
    metrics: &Arc<Metrics>,
) -> Result<impl Fn(TlsMode) -> Arc<Acceptor> + use<>, ServerError> {
    let tls = tls_acceptor(&settings.client_tls, &settings.data_dir)?;
    let names_users = settings
        .client_tls
        .as_ref()
        .is_some_and(|tls| tls.names_users);
    let metrics = Arc::clone(metrics);
    Ok(move |mode| {
        let (tls, metrics) = (tls.clone(), Arc::clone(&metrics));
        let mut acceptor = Acceptor::new(Port::Clients, mode, tls, metrics);
        acceptor.names_users = names_users;
        Arc::new(acceptor)
    })
}

/// What lets in the other members.
pub(crate) fn peer_acceptors(
    settings: &Settings,
    metrics: &Arc<Metrics>,
) -> Result<impl Fn(TlsMode) -> Arc<Acceptor>, ServerError> {
    let tls = tls_acceptor(&settings.peer_tls, &settings.data_dir)?;
    Ok(move |mode| Acceptor::for_peers(settings, mode, tls.clone(), Arc::clone(metrics)).into())
}
