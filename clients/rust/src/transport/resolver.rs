//! Resolves a server's name so that each connection starts with another of its addresses.
//!
//! One name often stands for all members. A hung one still accepts connections, so with a fixed
//! order every new connection would reach it again.

use std::{
    io,
    net::SocketAddr,
    pin::Pin,
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering},
    },
    task::{Context, Poll},
    vec,
};

use hyper_util::client::legacy::connect::dns::{GaiResolver, Name};
use tower::Service;

/// Clones share their position.
#[derive(Clone, Debug, Default)]
pub(crate) struct Resolver {
    lookups: Arc<AtomicUsize>,
}

impl Resolver {
    fn rotate(&self, mut addresses: Vec<SocketAddr>) -> vec::IntoIter<SocketAddr> {
        let lookups = self.lookups.fetch_add(1, Ordering::Relaxed);
        let first = lookups.checked_rem(addresses.len()).unwrap_or(0);
        addresses.rotate_left(first);
        addresses.into_iter()
    }
}

impl Service<Name> for Resolver {
    type Response = vec::IntoIter<SocketAddr>;
    type Error = io::Error;
    type Future = Pin<Box<dyn Future<Output = io::Result<Self::Response>> + Send>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, name: Name) -> Self::Future {
        let this = self.clone();
        let lookup = GaiResolver::new().call(name);
        Box::pin(async move { Ok(this.rotate(lookup.await?.collect())) })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_lookup_of_any_clone_starts_with_the_next_address() {
        let resolver = Resolver::default();
        let addresses = [1, 2].map(|port| SocketAddr::from(([127, 0, 0, 1], port)));
        let ports = [resolver.clone(), resolver.clone(), resolver]
            .map(|it| Vec::from_iter(it.rotate(addresses.into()).map(|it| it.port())));
        assert_eq!(ports, [[1, 2], [2, 1], [1, 2]]);
    }
}
