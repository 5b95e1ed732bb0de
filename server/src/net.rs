//! Sockets: listens, accepts connections, distributes them to threads, and limits their number.

pub(crate) mod acceptor;
pub(crate) mod authority;
pub(crate) mod batched;
pub(crate) mod client_stream;
pub(crate) mod keepalive;
mod places;

use std::{
    fs, io,
    net::{
        IpAddr, SocketAddr, TcpListener as StdListener, TcpStream as StdStream, ToSocketAddrs as _,
    },
    os::{
        fd::OwnedFd,
        unix::{fs::FileTypeExt as _, net::UnixStream},
    },
    path::{Path, PathBuf},
    sync::Arc,
    time::Duration,
};

use rustix::{
    io::{Errno, FdFlags, fcntl_setfd, ioctl_fionbio},
    net::{AddressFamily, SocketAddrUnix, SocketType, getsockname, socket, sockopt},
};
use tokio::{
    net::{TcpListener, TcpSocket, TcpStream, UnixListener},
    sync::{Semaphore, mpsc},
    time,
};
use tokio_stream::{Stream, StreamExt as _, wrappers::ReceiverStream};

pub(crate) use self::places::Places;
use self::{
    acceptor::Acceptor,
    places::{Place, files_for_clients},
};
use crate::config::options::{Address, Url};

/// The listen backlog. After a restart, all of the cluster's clients connect at once.
const BACKLOG: u32 = 1_024;
/// Accepted connections buffered per thread. It absorbs a burst of reconnects while the thread is
/// busy; further ones wait in the listen backlog.
const ACCEPTED_MAX: usize = 256;
/// Backoff after a failed accept, usually caused by the open file limit.
const ACCEPT_PAUSE: Duration = Duration::from_millis(100);

/// TCP keepalive idle time and interval. HTTP/1 has no pings, and dead clients may hold streams.
const KEEPALIVE_IDLE: Duration = Duration::from_secs(10);
/// Unacknowledged probes before a connection is closed. One lost packet then closes nothing, and a
/// dead client is dropped after about 40 s.
const KEEPALIVE_PROBES: u32 = 3;

/// An address that is reserved but not yet listening.
#[derive(Debug)]
pub(crate) enum Bound {
    Tcp(Url, TcpSocket),
    /// Free when checked, but bound only on listen: other processes would remove a bound socket
    /// that is not listening as stale.
    Unix(Address, PathBuf),
}

pub(crate) fn bind(address: &Address) -> Result<Bound, BindError> {
    let bound = match address {
        Address::Http(url) => {
            let socket = bind_tcp(resolve(url)?);
            socket.map(|socket| Bound::Tcp(url.clone(), socket))
        }
        Address::Unix(path) | Address::Unixs(path) => {
            remove_stale(path).map(|()| Bound::Unix(address.clone(), path.clone()))
        }
    };
    bound.map_err(|error| BindError::new(address, error))
}

impl Bound {
    /// Starts listening. Must be called inside a runtime.
    pub(crate) fn listen(self) -> Result<StdListener, BindError> {
        let (address, socket) = match self {
            Self::Tcp(url, socket) => (Address::Http(url), Ok(socket)),
            Self::Unix(address, path) => (address, bind_unix(&path)),
        };
        let listening = socket.and_then(|socket| socket.listen(BACKLOG));
        let listener = listening.and_then(TcpListener::into_std);
        listener.map_err(|error| BindError::new(&address, error))
    }
}

fn resolve(url: &Url) -> Result<SocketAddr, BindError> {
    let unknown = |source| BindError::UnknownHost {
        url: url.clone(),
        source,
    };
    let addresses = (url.host(), url.port()).to_socket_addrs();
    let addresses: Vec<SocketAddr> = addresses.map_err(unknown)?.collect();
    let preferred = addresses.iter().find(|address| address.is_ipv4());
    let address = preferred.or_else(|| addresses.first()).copied();
    address.ok_or_else(|| unknown(io::ErrorKind::AddrNotAvailable.into()))
}

/// Binds a socket with TCP keepalive enabled.
pub fn bind_tcp(address: SocketAddr) -> io::Result<TcpSocket> {
    let socket = if address.is_ipv4() {
        TcpSocket::new_v4()
    } else {
        TcpSocket::new_v6()
    }?;
    // Connections of the previous process may still be in TIME_WAIT.
    socket.set_reuseaddr(true)?;
    // Accepted connections inherit these options.
    sockopt::set_socket_keepalive(&socket, true)?;
    sockopt::set_tcp_keepidle(&socket, KEEPALIVE_IDLE)?;
    sockopt::set_tcp_keepintvl(&socket, KEEPALIVE_IDLE)?;
    sockopt::set_tcp_keepcnt(&socket, KEEPALIVE_PROBES)?;
    socket.bind(address)?;
    Ok(socket)
}

/// Binds a Unix socket as a `TcpSocket`, which wraps any stream socket, so both share one code
/// path.
fn bind_unix(path: &Path) -> io::Result<TcpSocket> {
    let socket = socket(AddressFamily::UNIX, SocketType::STREAM, None)?;
    fcntl_setfd(&socket, FdFlags::CLOEXEC)?;
    ioctl_fionbio(&socket, true)?;
    rustix::net::bind(&socket, &SocketAddrUnix::new(path)?)?;
    Ok(TcpSocket::from_std_stream(socket.into()))
}

/// Removes a dead process's socket file so that the path can be bound. Fails for a socket in use
/// and for any other file.
fn remove_stale(path: &Path) -> io::Result<()> {
    match fs::symlink_metadata(path) {
        Ok(file) if !file.file_type().is_socket() => {
            Err(io::Error::other("the path exists and is not a socket"))
        }
        Ok(_) if UnixStream::connect(path).is_ok() => Err(io::ErrorKind::AddrInUse.into()),
        Ok(_) => fs::remove_file(path),
        Err(_) => Ok(()),
    }
}

/// An accepted connection.
#[derive(Debug)]
pub(crate) struct Connection<S = TcpStream> {
    pub(crate) stream: S,
    /// The acceptor of its listener, which may need to run a handshake first.
    pub(crate) acceptor: Arc<Acceptor>,
    /// Its place, if it counts against the client connection limit.
    pub(crate) place: Option<Place>,
}

/// Sends accepted connections to one thread.
pub(crate) type ConnectionSender = mpsc::Sender<Connection<StdStream>>;
/// Receives one thread's connections.
pub(crate) type ConnectionReceiver = mpsc::Receiver<Connection<StdStream>>;

pub(crate) fn connections() -> (ConnectionSender, ConnectionReceiver) {
    mpsc::channel(ACCEPTED_MAX)
}

/// Returns a semaphore that limits client connections to the open file limit minus a reserve. First
/// raises the soft limit to the hard limit; it is usually low only to protect users of `select`.
pub fn places_for_clients() -> Arc<Semaphore> {
    Arc::new(Semaphore::new(
        files_for_clients().min(Semaphore::MAX_PERMITS),
    ))
}

enum Listener {
    Tcp(TcpListener),
    Unix(UnixListener),
}

impl Listener {
    fn new(listener: StdListener) -> io::Result<Self> {
        if getsockname(&listener)?.address_family() == AddressFamily::UNIX {
            let listener = OwnedFd::from(listener).into();
            return UnixListener::from_std(listener).map(Self::Unix);
        }
        TcpListener::from_std(listener).map(Self::Tcp)
    }

    /// Also returns the remote address, unless this is a Unix socket.
    async fn accept(&self) -> io::Result<(StdStream, Option<IpAddr>)> {
        match self {
            Self::Tcp(listener) => {
                let (stream, from) = listener.accept().await?;
                stream.set_nodelay(true)?;
                Ok((stream.into_std()?, Some(from.ip().to_canonical())))
            }
            Self::Unix(listener) => {
                let (stream, _) = listener.accept().await?;
                Ok((OwnedFd::from(stream.into_std()?).into(), None))
            }
        }
    }
}

/// Accepts connections forever and distributes them round-robin. At the limit, closes new
/// connections immediately so that clients can try another member.
pub(crate) async fn accept(
    listener: StdListener,
    acceptor: Arc<Acceptor>,
    servers: Vec<ConnectionSender>,
    places: Option<Arc<Places>>,
    accepted: impl Fn(),
) -> io::Result<()> {
    let listener = Listener::new(listener)?;
    for server in servers.iter().cycle() {
        let (stream, place) = loop {
            let (stream, from) = next(&listener, places.as_deref()).await;
            let Some(places) = &places else {
                break (stream, None);
            };
            match places.take(from) {
                Some(place) => break (stream, Some(place)),
                None => places.warn(),
            }
        };
        accepted();
        let connection = Connection {
            stream,
            acceptor: Arc::clone(&acceptor),
            place,
        };
        if server.send(connection).await.is_err() {
            break;
        }
    }
    Ok(())
}

/// Accepts the next connection; retries after errors.
async fn next(listener: &Listener, places: Option<&Places>) -> (StdStream, Option<IpAddr>) {
    let mut failing = false;
    loop {
        let error = match listener.accept().await {
            Ok(accepted) => return accepted,
            Err(error) => error,
        };
        // Warn about the limit on connections here too: other files can use up the reserve, so that the
        // limit on open files comes before the last place.
        let lacks_files = Errno::from_io_error(&error) == Some(Errno::MFILE);
        if let Some(places) = places.filter(|_| lacks_files) {
            places.warn();
        }
        if !std::mem::replace(&mut failing, true) {
            tracing::warn!(%error, "cannot accept a connection");
        }
        time::sleep(ACCEPT_PAUSE).await;
    }
}

pub(crate) fn incoming(
    connections: ConnectionReceiver,
) -> impl Stream<Item = io::Result<Connection>> {
    ReceiverStream::new(connections).map(|connection| {
        let Connection {
            stream,
            acceptor,
            place,
        } = connection;
        let stream = TcpStream::from_std(stream)?;
        Ok(Connection {
            stream,
            acceptor,
            place,
        })
    })
}

/// The server cannot listen on an address.
#[derive(Debug, thiserror::Error)]
#[expect(missing_docs, reason = "documented by the error messages")]
pub enum BindError {
    #[error("{address} is in use by another process, or by another URL of this server")]
    InUse { address: Address },
    #[error("cannot resolve the host of {url}")]
    UnknownHost { url: Url, source: io::Error },
    #[error("cannot listen on {address}")]
    Failed { address: Address, source: io::Error },
}

impl BindError {
    fn new(address: &Address, source: io::Error) -> Self {
        let address = address.clone();
        match source.kind() {
            io::ErrorKind::AddrInUse => Self::InUse { address },
            _ => Self::Failed { address, source },
        }
    }
}

#[cfg(test)]
mod tests {
    use tokio::io::AsyncReadExt as _;

    use conclave_testkit::Scratch;

    use super::*;
    use crate::config::options::Options;

    fn acceptor() -> Arc<Acceptor> {
        Acceptor::plain()
    }

    fn address(text: &str) -> Address {
        let listen_client_urls = vec![text.to_owned()];
        let options = Options {
            listen_client_urls,
            ..Options::default()
        };
        options.validate().unwrap().listen_client.remove(0)
    }

    fn listen(address: &Address) -> Result<StdListener, BindError> {
        bind(address)?.listen()
    }

    #[tokio::test]
    async fn a_port_in_use_is_distinguished_from_other_bind_errors() {
        let first = listen(&address("http://127.0.0.1:0")).unwrap();
        let taken = address(&format!("http://{}", first.local_addr().unwrap()));
        assert!(matches!(listen(&taken), Err(BindError::InUse { .. })));
        assert!(matches!(
            listen(&address("http://host.invalid:1")),
            Err(BindError::UnknownHost { .. })
        ));
        assert!(matches!(
            listen(&address("http://192.0.2.1:1")),
            Err(BindError::Failed { .. })
        ));
    }

    #[tokio::test]
    async fn only_a_stale_unix_socket_is_replaced() {
        let scratch = Scratch::new("net");
        let path = scratch.join("data");
        let file = address(&format!("unix://{}", path.display()));
        let first = listen(&file).unwrap();
        assert!(matches!(listen(&file), Err(BindError::InUse { .. })));
        drop(first);
        let listener = listen(&file).unwrap();
        let (server, mut served) = connections();
        let accepting = tokio::spawn(accept(listener, acceptor(), vec![server], None, || ()));
        let client = tokio::net::UnixStream::connect(&path).await.unwrap();
        assert!(served.recv().await.is_some());
        drop(client);
        accepting.abort();

        fs::remove_file(&path).unwrap();
        fs::write(&path, "no socket").unwrap();
        assert!(listen(&file).is_err());
        assert_eq!(fs::read_to_string(&path).unwrap(), "no socket");
    }

    #[tokio::test]
    async fn connections_are_distributed_round_robin() {
        let listener = listen(&address("http://127.0.0.1:0")).unwrap();
        let address = listener.local_addr().unwrap();
        let (one, mut ones) = connections();
        let (two, mut twos) = connections();
        let accepting = tokio::spawn(accept(listener, acceptor(), vec![one, two], None, || ()));
        let mut clients = vec![];
        for _ in 0..4 {
            clients.push(TcpStream::connect(address).await.unwrap());
        }
        for _ in 0..2 {
            assert!(ones.recv().await.unwrap().stream.nodelay().unwrap());
            assert!(twos.recv().await.unwrap().stream.nodelay().unwrap());
        }
        accepting.abort();
    }

    #[tokio::test]
    async fn connections_above_the_limit_are_closed_at_once() {
        let listener = listen(&address("http://127.0.0.1:0")).unwrap();
        let address = listener.local_addr().unwrap();
        let (server, mut served) = connections();
        let places = Some(Places::new(1));
        let accepting = tokio::spawn(accept(listener, acceptor(), vec![server], places, || ()));
        let connect = async || TcpStream::connect(address).await.unwrap();
        let first = connect().await;
        let place = served.recv().await.unwrap();
        let mut second = connect().await;
        let mut byte = [0];
        assert_eq!(second.read(&mut byte).await.unwrap_or(0), 0);
        drop((first, place));
        let _third = connect().await;
        assert!(served.recv().await.is_some());
        accepting.abort();
    }
}
