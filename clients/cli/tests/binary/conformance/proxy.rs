//! A TCP proxy between a client and a server that loses traffic on demand.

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
    if *changes.borrow() == Link::Down {
        return Ok(());
    }
    let mut server = TcpStream::connect(server).await?;
    let ((mut requests, mut to_client), (mut responses, mut to_server)) =
        (client.split(), server.split());
    let link = changes.clone();
    let respond = async {
        let mut buffer = vec![0; 1 << 16];
        while let read @ 1.. = responses.read(&mut buffer).await? {
            if *link.borrow() == Link::Up {
                to_client.write_all(&buffer[..read]).await?;
            }
        }
        Ok(())
    };
    let cut = async { while changes.changed().await.is_ok() && *link.borrow() == Link::Mute {} };
    tokio::select! {
        biased;
        () = cut => Ok(()),
        copied = io::copy(&mut requests, &mut to_server) => copied.map(drop),
        responded = respond => responded,
    }
}
