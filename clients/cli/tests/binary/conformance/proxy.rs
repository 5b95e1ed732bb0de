//! A TCP proxy between a client and a server that loses traffic on demand.

use std::future::pending;

use tokio::{
    io::{self, AsyncReadExt as _, AsyncWriteExt as _},
    net::{TcpListener, TcpStream},
    sync::watch,
    task::JoinSet,
};

#[derive(Clone, Copy, PartialEq)]
pub enum Link {
    Up,
    /// Forwards requests and discards responses. The next change closes all connections.
    Mute,
    /// Closes all connections.
    Down,
    /// Connections that are open stay open and silent. New ones work.
    Hung,
}

pub struct Proxy {
    pub endpoints: [String; 1],
    link: watch::Sender<Link>,
    _accepting: JoinSet<()>,
}

impl Proxy {
    pub async fn start(server: String) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let endpoints = [listener.local_addr().unwrap().to_string()];
        let link = watch::Sender::new(Link::Up);
        let (links, mut accepting) = (link.clone(), JoinSet::new());
        accepting.spawn(async move {
            let mut connections = JoinSet::new();
            while let Ok((client, _)) = listener.accept().await {
                connections.spawn(forward(client, server.clone(), links.subscribe()));
            }
        });
        Self {
            endpoints,
            link,
            _accepting: accepting,
        }
    }

    pub fn set(&self, link: Link) {
        self.link.send_replace(link);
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
    let respond = async {
        let mut buffer = vec![0; 1 << 16];
        while let read @ 1.. = responses.read(&mut buffer).await? {
            if is_health_check || *link.borrow() != Link::Mute {
                to_client.write_all(&buffer[..read]).await?;
            }
        }
        Ok(())
    };
    tokio::select! {
        copied = io::copy(&mut requests, &mut to_server) => copied.map(drop),
        responded = respond => responded,
    }
}
