//! Discovers servers through DNS SRV records, using etcd's service names.

use std::net::SocketAddr;

use clap::Args;
use hickory_resolver::{
    Resolver, TokioResolver,
    config::{NameServerConfig, ResolverConfig},
    net::{NetError, runtime::TokioRuntimeProvider},
    proto::rr::RData,
};
use tokio::net::lookup_host;

use crate::common::failure::{Failure, UNREACHABLE};

#[derive(Clone, Debug, Args)]
pub(crate) struct SrvArgs {
    /// Discover members from this domain's SRV records.
    #[arg(long, value_name = "DOMAIN")]
    discovery_srv: Option<String>,
    /// Service name suffix (-NAME) that distinguishes clusters in one domain.
    #[arg(long, value_name = "NAME")]
    discovery_srv_name: Option<String>,
    /// DNS server for SRV lookups; defaults to the system resolvers.
    #[arg(long, value_name = "IP:PORT")]
    discovery_dns: Option<SocketAddr>,
}

/// The target of an SRV record.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Target {
    /// `host:port`.
    pub(crate) address: String,
    pub(crate) scheme: &'static str,
    /// Lower values are tried first.
    pub(crate) priority: u16,
    /// Relative share among targets with the same priority.
    pub(crate) weight: u16,
}

impl SrvArgs {
    pub(crate) fn domain(&self) -> Option<&str> {
        self.discovery_srv.as_deref().filter(|it| !it.is_empty())
    }

    /// Returns the service's TLS and plaintext targets, sorted by address. Fails if there are none.
    pub(crate) async fn look_up(&self, service: &str) -> Result<Vec<Target>, Failure> {
        let failed = |what| Failure::new(UNREACHABLE, format!("--discovery-srv: {what}"));
        let resolver = self.resolver().map_err(|it| failed(it.to_string()))?;
        let names = [("https", "-ssl"), ("http", "")]
            .map(|(scheme, ssl)| (scheme, self.name(&format!("{service}{ssl}"))));
        let mut targets = Vec::new();
        for (scheme, name) in &names {
            let found = match resolver.srv_lookup(name.as_str()).await {
                Ok(found) => found,
                Err(error) if error.is_no_records_found() => continue,
                // With partial records, members would bootstrap different clusters.
                Err(error) => return Err(failed(format!("cannot look up {name}: {error}"))),
            };
            for record in found.answers() {
                // A root target means that the service is not available.
                if let RData::SRV(srv) = &record.data
                    && !srv.target.is_root()
                {
                    let host = srv.target.to_lowercase().to_ascii();
                    targets.push(Target {
                        address: format!("{}:{}", host.trim_end_matches('.'), srv.port),
                        scheme,
                        priority: srv.priority,
                        weight: srv.weight,
                    });
                }
            }
        }
        targets.sort_unstable();
        targets.dedup_by(|a, b| a.address == b.address);
        if targets.is_empty() {
            Err(failed(format!(
                "no SRV records found for {} or {}",
                names[0].1, names[1].1
            )))
        } else {
            Ok(targets)
        }
    }

    fn name(&self, service: &str) -> String {
        let domain = self.domain().unwrap_or_default();
        match self.discovery_srv_name.as_deref() {
            None | Some("") => format!("_{service}._tcp.{domain}"),
            Some(name) => format!("_{service}-{name}._tcp.{domain}"),
        }
    }

    fn resolver(&self) -> Result<TokioResolver, NetError> {
        let Some(address) = self.discovery_dns else {
            return Resolver::builder_tokio()?.build();
        };
        let mut server = NameServerConfig::udp_and_tcp(address.ip());
        for connection in &mut server.connections {
            connection.port = address.port();
        }
        let config = ResolverConfig::from_name_servers(vec![server]);
        Resolver::builder_with_config(config, TokioRuntimeProvider::default()).build()
    }
}

/// Resolves `host:port`. Returns no addresses if the lookup fails.
pub(crate) async fn resolve(address: &str) -> Vec<SocketAddr> {
    lookup_host(address).await.into_iter().flatten().collect()
}

/// Strips the scheme from a URL.
pub(crate) fn address_of(url: &str) -> &str {
    let (_, address) = url.split_once("://").unwrap_or(("", url));
    address.trim_end_matches('/')
}
