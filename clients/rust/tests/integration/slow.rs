//! Simulates a slow network.

use std::{io, time::Duration};

use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _},
    net::{TcpListener, TcpStream, tcp},
    time::sleep,
};

/// Starts a proxy that limits responses to `bytes` per second, and returns its address.
pub(crate) async fn relay(server: &str, bytes: u32) -> String {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap().to_string();
    let server = server.to_owned();
    tokio::spawn(async move {
        while let Ok((client, _)) = listener.accept().await {
            let server = TcpStream::connect(&server).await.unwrap();
            let (from_client, to_client) = client.into_split();
            let (from_server, to_server) = server.into_split();
            tokio::spawn(carry(from_client, to_server, Duration::ZERO));
            tokio::spawn(carry(
                from_server,
                to_client,
                Duration::from_secs(1) / bytes,
            ));
        }
    });
    address
}

async fn carry(
    mut from: tcp::OwnedReadHalf,
    mut to: tcp::OwnedWriteHalf,
    pause_a_byte: Duration,
) -> io::Result<()> {
    let mut buffer = vec![0; 8 << 10];
    loop {
        let count = from.read(&mut buffer).await?;
        if count == 0 {
            return Ok(());
        }
        to.write_all(&buffer[..count]).await?;
        sleep(pause_a_byte * u32::try_from(count).unwrap()).await;
    }
}
