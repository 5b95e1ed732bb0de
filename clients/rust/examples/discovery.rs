//! Three gRPC servers that register themselves, and a client that balances its calls over them.
//!
//! With `conclave dev` running:
//! `cargo run -p conclave-client --features discovery --example discovery`. This stops one server
//! after another, and no call fails. To kill servers or the cluster yourself, run each part in its
//! own terminal, with the argument `server` or `client`.
//!
//! The servers implement gRPC's health service, whose generated code comes with `tonic-health`.
//! Any other generated service works the same way.

#![expect(clippy::print_stdout, reason = "it is run by hand")]

use std::{collections::BTreeMap, env, time::Duration};

use conclave_client::{Client, NewInstance, Service, ServiceChannel};
use tokio::{net::TcpListener, signal::ctrl_c, time::sleep};
use tonic::{
    Request, Response, Status,
    transport::{Server, server::TcpIncoming},
};
use tonic_health::pb::{
    HealthCheckRequest, HealthCheckResponse,
    health_client::HealthClient,
    health_server::{Health, HealthServer},
};

type Error = Box<dyn std::error::Error + Send + Sync>;

/// How long a killed server stays registered.
const TTL: Duration = Duration::from_secs(3);
/// How long clients get to learn that a server is leaving.
const DRAIN: Duration = Duration::from_secs(1);

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<(), Error> {
    let endpoints = env::var("CONCLAVE_ENDPOINTS").unwrap_or_else(|_| "127.0.0.1:2379".to_owned());
    let service = Client::connect(endpoints.split(','))?.service("services/example")?;
    match env::args().nth(1).as_deref() {
        Some("server") => serve(&service, async { drop(ctrl_c().await) }).await,
        Some("client") => report(&service, u32::MAX).await,
        Some(_) => Err("expected `server`, `client` or no argument".into()),
        None => {
            let server = |seconds| serve(&service, sleep(Duration::from_secs(seconds)));
            tokio::try_join!(server(2), server(4), server(8), report(&service, 6)).map(drop)
        }
    }
}

/// Runs a server on a free port until `stop` resolves, and then shuts it down gracefully.
pub async fn serve(service: &Service, stop: impl Future<Output = ()>) -> Result<(), Error> {
    let listener = TcpListener::bind("127.0.0.1:0").await?;
    let address = listener.local_addr()?.to_string();
    let registration = service
        .register(NewInstance::new(&address)?.ttl(TTL))
        .await?;
    println!("{address} is registered");
    let drained = async {
        stop.await;
        // Deregister first, and keep serving until the clients have noticed.
        if let Err(error) = registration.deregister().await {
            println!("{address} stays registered until its TTL expires: {error}");
        }
        sleep(DRAIN).await;
    };
    let incoming = TcpIncoming::from(listener).with_nodelay(Some(true));
    Server::builder()
        .add_service(HealthServer::new(Named(address.clone())))
        .serve_with_incoming_shutdown(incoming, Box::pin(drained))
        .await?;
    println!("{address} has stopped");
    Ok(())
}

/// Calls the service continuously, and prints who responded about once a second.
async fn report(service: &Service, rounds: u32) -> Result<(), Error> {
    let timeout = Duration::from_secs(2);
    let channel = service
        .channel_with(move |instance| Ok(instance.endpoint()?.timeout(timeout)))
        .await?;
    for _ in 0..rounds {
        let mut counts = BTreeMap::<String, u32>::new();
        for _ in 0..60 {
            match call(channel.clone()).await {
                Ok(server) => *counts.entry(server).or_default() += 1,
                Err(status) => println!("a call failed: {}", status.message()),
            }
            sleep(Duration::from_millis(15)).await;
        }
        println!("calls per server: {counts:?}");
    }
    Ok(())
}

/// Makes one call, and returns the address of the server that responded.
pub async fn call(channel: ServiceChannel) -> Result<String, Status> {
    let mut client = HealthClient::new(channel);
    let response = client.check(HealthCheckRequest::default()).await?;
    let server = response.metadata().get("served-by");
    let server = server.and_then(|server| server.to_str().ok());
    Ok(server.unwrap_or("unknown").to_owned())
}

/// A service that adds its address to each response.
struct Named(String);

#[tonic::async_trait]
impl Health for Named {
    type WatchStream = tokio_stream::Empty<Result<HealthCheckResponse, Status>>;

    async fn check(
        &self,
        _: Request<HealthCheckRequest>,
    ) -> Result<Response<HealthCheckResponse>, Status> {
        let mut response = Response::new(HealthCheckResponse::default());
        let address = self.0.parse().expect("an address is ASCII");
        response.metadata_mut().insert("served-by", address);
        Ok(response)
    }

    async fn watch(
        &self,
        _: Request<HealthCheckRequest>,
    ) -> Result<Response<Self::WatchStream>, Status> {
        Err(Status::unimplemented("only Check is implemented"))
    }
}
