//! A TCP proxy between a client and a server that loses or slows down traffic on demand.

use std::{
    future::pending,
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering},
    },
    time::Duration,
};

use tokio::{
    io::{self, AsyncReadExt as _, AsyncWriteExt as _},
    net::{TcpListener, TcpStream},
    sync::watch,
    task::JoinSet,
    time::sleep,
};

/// What a [`Proxy`] does with traffic. A change closes all open connections, unless it is to
/// `Mute` or `Hung`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Link {
    /// Forwards everything.
    Up,
    /// Forwards everything, and limits the responses of each connection to this many bytes per second.
    Slow(u32),
    /// Forwards requests and discards responses.
    Mute,
    /// Closes new connections too.
    Down,
    /// Connections that are open stay open and silent. New ones work.
    Hung,
}

/// A proxy on a port of the loopback interface. Dropping it closes its connections.
#[derive(Debug)]
pub struct Proxy {
    /// The proxy's address, as `HOST:PORT`.
    pub endpoints: [String; 1],
    link: watch::Sender<Link>,
    accepted: Arc<AtomicUsize>,
    _accepting: JoinSet<()>,
}

impl Proxy {
    /// Starts a proxy to this `HOST:PORT`, with the link up.
    pub async fn start(server: String) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").await.expect("a free port");
        let endpoints = [listener.local_addr().expect("it is bound").to_string()];
        let (link, accepted) = (watch::Sender::new(Link::Up), Arc::new(AtomicUsize::new(0)));
        let (links, count, mut accepting) = (link.clone(), Arc::clone(&accepted), JoinSet::new());
        accepting.spawn(async move {
            let mut connections = JoinSet::new();
            while let Ok((client, _)) = listener.accept().await {
                count.fetch_add(1, Ordering::Relaxed);
                connections.spawn(forward(client, server.clone(), links.subscribe()));
            }
        });
        Self {
            endpoints,
            link,
            accepted,
            _accepting: accepting,
        }
    }

    /// Changes what happens to traffic from now on.
    pub fn set(&self, link: Link) {
        self.link.send_replace(link);
    }

    /// The number of connections that it has accepted.
    pub fn accepted(&self) -> usize {
        self.accepted.load(Ordering::Relaxed)
    }
}

async fn forward(
    mut client: TcpStream,
    server: String,
    mut changes: watch::Receiver<Link>,
) -> io::Result<()> {
    if *changes.borrow_and_update() == Link::Down {
        return Ok(());
    }
    let mut server = TcpStream::connect(server).await?;
    client.set_nodelay(true)?;
    server.set_nodelay(true)?;
    let link = changes.clone();
    let cut = async { while changes.changed().await.is_ok() && *link.borrow() == Link::Mute {} };
    tokio::select! {
        biased;
        () = cut => {}
        copied = copy(&mut client, &mut server, &link) => return copied,
    }
    if *link.borrow() == Link::Hung {
        pending::<()>().await;
    }
    Ok(())
}

/// Ends when the server has closed the connection, or a response cannot be delivered.
async fn copy(
    client: &mut TcpStream,
    server: &mut TcpStream,
    link: &watch::Receiver<Link>,
) -> io::Result<()> {
    // HAProxy would stop forwarding requests if its health checks got no response.
    let mut method = [0; 3];
    client.peek(&mut method).await?;
    let is_health_check = method == *b"GET";
    let ((mut requests, mut to_client), (mut responses, mut to_server)) =
        (client.split(), server.split());
    // A failed write to the server must not discard its last response, such as a TLS alert.
    let request = async {
        io::copy(&mut requests, &mut to_server).await.ok();
        to_server.shutdown().await.ok();
        pending().await
    };
    let respond = async {
        let mut buffer = vec![0; 8 << 10];
        while let read @ 1.. = responses.read(&mut buffer).await? {
            let link = *link.borrow();
            if is_health_check || link != Link::Mute {
                to_client.write_all(&buffer[..read]).await?;
            }
            if let Link::Slow(rate) = link {
                sleep(Duration::from_secs_f64(read as f64 / f64::from(rate))).await;
            }
        }
        Ok(())
    };
    tokio::select! {
        () = request => Ok(()),
        responded = respond => responded,
    }
}
