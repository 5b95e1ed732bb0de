//! Helpers for the tests of your own program: a real local [`Server`], and [`drain()`], which runs a
//! queue's jobs without waiting for their delays.
//!
//! ```no_run
//! # async fn test() -> Result<(), Box<dyn std::error::Error>> {
//! use std::time::Duration;
//!
//! use conclave_client::{NewJob, SessionOptions, testing};
//!
//! let server = testing::Server::start()?;
//! let client = server.client();
//! let session = client.session(SessionOptions::default()).await?;
//! let reminder = NewJob::new("ann").delay(Duration::from_secs(3_600));
//! session.queue("reminders").put(reminder).await?;
//!
//! let drained = testing::drain(&client, "reminders", async |_job| std::io::Result::Ok(())).await?;
//! assert_eq!(drained.completed, 1);
//! # Ok(()) }
//! ```

mod drain;
mod server;

pub use self::{
    drain::{Drained, drain, drain_allowing_real_cluster},
    server::Server,
};
