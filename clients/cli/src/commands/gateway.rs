//! `conclave gateway`: a TCP proxy for the servers. Traffic is opaque to it, so TLS is end to end.

use std::{
    ffi::OsString,
    io,
    net::SocketAddr,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
    time::Duration,
};

use clap::Args;
use conclave_server::{net, server::systemd};
use conclave_tls::{Connector, Protocol, Trust};
use tokio::{
    io::copy_bidirectional,
    net::{TcpListener, TcpStream},
    signal::unix::{SignalKind, signal},
    time::{Instant, sleep, timeout},
};

use crate::common::{
    discovery::{SrvArgs, Target, address_of, resolve},
    duration,
    failure::{Failure, GENERAL, UNREACHABLE, USAGE},
    flags,
    global::Global,
    output::{self, plain},
};

pub(crate) const HELP: &str = "\
For clients that support only one address. Each connection goes to the next of the --endpoints
that accepts it. With --discovery-srv, endpoints come from the _etcd-client._tcp and
_etcd-client-ssl._tcp records at startup, honoring priority and weight.

Example:
  conclave gateway --listen-addr 127.0.0.1:23790 --endpoints 10.0.0.1:2379,10.0.0.2:2379";

const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);
/// For the handshake with a discovered server. It is generous, since one that fails is never used.
const VERIFY_TIMEOUT: Duration = Duration::from_secs(10);
/// Backoff after a failed accept.
const ACCEPT_BACKOFF: Duration = Duration::from_millis(100);
const BACKLOG: u32 = 1_024;

#[derive(Clone, Debug, Args)]
pub(crate) struct GatewayArgs {
    /// As in `etcd gateway start`.
    #[arg(value_parser = ["start"], hide = true, value_name = "start")]
    _start: Option<String>,
    /// Listen address.
    #[arg(long, default_value = "127.0.0.1:23790", value_name = "HOST:PORT")]
    listen_addr: String,
    /// How long an unreachable server is tried only as a last resort.
    #[arg(long, default_value = "1m", value_parser = duration::parse, value_name = "TIME")]
    retry_delay: Duration,
    #[command(flatten)]
    srv: SrvArgs,
    /// With --discovery-srv: use only servers certified by these CAs.
    #[arg(long, value_name = "FILE")]
    trusted_ca_file: Option<OsString>,
    /// Use discovered servers without verifying them; the default without --trusted-ca-file.
    #[arg(long, require_equals = true, num_args = 0..=1, default_missing_value = "true", value_parser = flags::switch, value_name = "BOOL")]
    insecure_discovery: Option<bool>,
}

/// Runs until SIGTERM or SIGINT.
pub(crate) async fn run(args: GatewayArgs, global: Global) -> Result<u8, Failure> {
    let targets = match args.srv.domain() {
        Some(domain) => discover(&args, domain).await?,
        None => {
            if args.trusted_ca_file.is_some() {
                output::report_line(
                    "--trusted-ca-file applies only to --discovery-srv, as in etcd",
                );
            }
            given(&global.endpoints)?
        }
    };
    let listener = listen(&args.listen_addr).await.map_err(|error| {
        let address = plain(&args.listen_addr);
        Failure::new(GENERAL, format!("cannot listen on {address}: {error}"))
    })?;
    let own = listener.local_addr()?;
    for Target { address, .. } in &targets {
        if resolve(address).await.iter().any(|to| leads_to(*to, own)) {
            return Err(Failure::new(
                USAGE,
                format!("{address} is this gateway itself"),
            ));
        }
    }
    let mut terminated = signal(SignalKind::terminate())?;
    let mut interrupted = signal(SignalKind::interrupt())?;
    let addresses = Vec::from_iter(targets.iter().map(|it| &*it.address)).join(", ");
    output::report_line(&format!("forwarding connections from {own} to {addresses}"));
    systemd::notify(systemd::READY);
    tokio::select! {
        () = accept(listener, Arc::new(Servers::new(targets, args.retry_delay))) => {}
        _ = terminated.recv() => {}
        _ = interrupted.recv() => {}
    }
    Ok(0)
}

/// Discovers servers through DNS, skipping those that fail verification if it is enabled.
async fn discover(args: &GatewayArgs, domain: &str) -> Result<Vec<Target>, Failure> {
    let targets = args.srv.look_up("etcd-client").await?;
    let ca = args.trusted_ca_file.as_ref().filter(|it| !it.is_empty());
    if args.insecure_discovery.unwrap_or_else(|| ca.is_none()) {
        return Ok(targets);
    }
    let trusted = conclave_tls::Servers::Trusted(Trust {
        authorities: ca.map(Into::into),
        ..Trust::default()
    });
    let connector = Connector::new(None, trusted, Protocol::default())
        .map_err(|error| Failure::new(USAGE, format!("--trusted-ca-file: {error}")))?;
    let check = async |target: Target| {
        // An attacker who forges a record can get a public certificate for the host it names.
        let host = target.address.rsplit_once(':').filter(|_| ca.is_some());
        let result = verify(&connector, &target, host.map_or(domain, |it| it.0)).await;
        (target, result)
    };
    let mut verified = Vec::new();
    // All at once, since each server that hangs takes the whole timeout.
    for (target, result) in futures_util::future::join_all(targets.into_iter().map(check)).await {
        match result {
            Ok(()) => verified.push(target),
            Err(error) => {
                let reason = conclave_tls::explain(&error).unwrap_or_else(|| error.to_string());
                output::report_line(&format!("skipping {}: {reason}", target.address));
            }
        }
    }
    if verified.is_empty() {
        Err(Failure::new(
            UNREACHABLE,
            "none of the discovered servers could be verified",
        ))
    } else {
        Ok(verified)
    }
}

async fn verify(connector: &Connector, target: &Target, name: &str) -> io::Result<()> {
    if target.scheme != "https" {
        return Err(io::Error::other("its SRV record is not a TLS record"));
    }
    let stream = timeout(CONNECT_TIMEOUT, TcpStream::connect(&target.address)).await??;
    let handshake = connector.connect(name, stream, "h2");
    timeout(VERIFY_TIMEOUT, handshake).await?.map(drop)
}

fn given(endpoints: &[String]) -> Result<Vec<Target>, Failure> {
    let target = |endpoint: &str| {
        let address = plain(address_of(endpoint));
        match address
            .rsplit_once(':')
            .map(|(_, port)| port.parse::<u16>())
        {
            Some(Ok(_)) => Ok(Target {
                address,
                scheme: "http",
                priority: 0,
                weight: 1,
            }),
            _ => Err(Failure::new(
                USAGE,
                format!("--endpoints: `{address}` is not host:port"),
            )),
        }
    };
    let mut endpoints = endpoints
        .iter()
        .map(|it| it.trim())
        .filter(|it| !it.is_empty());
    let first = endpoints.next().unwrap_or_default();
    [first].into_iter().chain(endpoints).map(target).collect()
}

async fn listen(address: &str) -> io::Result<TcpListener> {
    // In Go, an empty host means all interfaces.
    let host = if address.starts_with(':') {
        "0.0.0.0"
    } else {
        ""
    };
    let found = resolve(&format!("{host}{address}"))
        .await
        .into_iter()
        .min_by_key(SocketAddr::is_ipv6);
    let found = found.ok_or_else(|| io::Error::other("not a resolvable host:port"))?;
    net::bind_tcp(found)?.listen(BACKLOG)
}

/// Whether a connection to `to` would reach this listener.
fn leads_to(to: SocketAddr, own: SocketAddr) -> bool {
    // Only local addresses can be bound.
    let is_here = || std::net::UdpSocket::bind((to.ip(), 0)).is_ok();
    to == own || (to.port() == own.port() && own.ip().is_unspecified() && is_here())
}

async fn accept(listener: TcpListener, servers: Arc<Servers>) {
    let files = net::places_for_clients();
    // Each connection needs two file descriptors.
    while let Ok(taken) = Arc::clone(&files).acquire_many_owned(2).await {
        let Ok((client, _)) = listener.accept().await else {
            sleep(ACCEPT_BACKOFF).await;
            continue;
        };
        let servers = Arc::clone(&servers);
        tokio::spawn(async move {
            // Either side may disconnect at any time; the other will notice.
            servers.serve(client).await.ok();
            drop(taken);
        });
    }
}

#[derive(Debug)]
struct Servers {
    all: Mutex<Vec<Server>>,
    retry_delay: Duration,
}

#[derive(Debug)]
struct Server {
    target: Target,
    /// Increases by the server's weight on each connection, and decreases when it is chosen.
    credit: i64,
    failed: Option<Instant>,
}

impl Servers {
    fn new(targets: Vec<Target>, retry_delay: Duration) -> Self {
        let all = targets.into_iter().map(|target| Server {
            target,
            credit: 0,
            failed: None,
        });
        Self {
            all: Mutex::new(all.collect()),
            retry_delay,
        }
    }

    async fn serve(&self, mut client: TcpStream) -> io::Result<()> {
        let mut tried = Vec::new();
        while let Some((index, address)) = self.choose(&tried) {
            tried.push(index);
            let connected = timeout(CONNECT_TIMEOUT, TcpStream::connect(&address)).await;
            match connected.map_err(io::Error::from).flatten() {
                Ok(mut server) => {
                    self.all()[index].failed = None;
                    client.set_nodelay(true)?;
                    server.set_nodelay(true)?;
                    return copy_bidirectional(&mut client, &mut server).await.map(drop);
                }
                Err(error) => {
                    if self.all()[index].failed.replace(Instant::now()).is_none() {
                        output::report_line(&format!("cannot reach {address}: {error}"));
                    }
                }
            }
        }
        Ok(())
    }

    /// Weighted round robin among the best-ranked servers that this connection has not tried.
    fn choose(&self, tried: &[usize]) -> Option<(usize, String)> {
        let now = Instant::now();
        let rank = |server: &Server| {
            let is_backing_off = server.failed.is_some_and(|at| now - at < self.retry_delay);
            (is_backing_off, server.target.priority)
        };
        let mut all = self.all();
        let mut left: Vec<_> = (0..all.len()).filter(|it| !tried.contains(it)).collect();
        let best = left.iter().map(|index| rank(&all[*index])).min()?;
        left.retain(|index| rank(&all[*index]) == best);
        let mut sum = 0;
        for index in &left {
            let weight = i64::from(all[*index].target.weight.max(1));
            all[*index].credit += weight;
            sum += weight;
        }
        let chosen = left.into_iter().max_by_key(|index| all[*index].credit)?;
        all[chosen].credit -= sum;
        Some((chosen, all[chosen].target.address.clone()))
    }

    fn all(&self) -> MutexGuard<'_, Vec<Server>> {
        self.all.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn servers_are_chosen_by_health_priority_and_weight() {
        let targets = [(0, 3), (0, 1), (1, 9)].map(|(priority, weight)| Target {
            address: String::new(),
            scheme: "http",
            priority,
            weight,
        });
        let servers = Servers::new(targets.into(), Duration::MAX);
        let next = |tried: &[usize]| servers.choose(tried).map(|(index, _)| index);
        let mut counts = [0; 3];
        (0..8).for_each(|_| counts[next(&[]).unwrap()] += 1);
        assert_eq!(counts, [6, 2, 0]);
        servers.all()[0].failed = Some(Instant::now());
        let order = [next(&[]), next(&[1]), next(&[1, 2]), next(&[0, 1, 2])];
        assert_eq!(order, [Some(1), Some(2), Some(0), None]);
    }
}
