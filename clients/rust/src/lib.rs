//! The Rust client for Conclave: self-renewing sessions, locks and elections with fencing tokens,
//! counters, job queues, a key-value store, watches that resume after a disconnect, and leases.
//!
//! ```no_run
//! # #[tokio::main(flavor = "current_thread")]
//! # async fn main() -> Result<(), conclave_client::Error> {
//! use conclave_client::{Client, SessionOptions};
//!
//! let client = Client::connect(["127.0.0.1:2379"])?;
//! let session = client.session(SessionOptions::default()).await?;
//! let guard = session.lock("deploy").await?;
//! tokio::select! {
//!     reason = guard.lost() => eprintln!("stop, the lock is lost: {reason}"),
//!     () = work(guard.token()) => guard.release().await?,
//! }
//! # Ok(()) }
//! # async fn work(_token: u64) {}
//! ```
//!
//! Keys, watches and leases use the etcd v3 API: etcd clients see the same keys, and this part of
//! the client also works with an etcd server.
//!
//! ```no_run
//! # #[tokio::main(flavor = "current_thread")]
//! # async fn main() -> Result<(), conclave_client::Error> {
//! use std::time::Duration;
//!
//! use conclave_client::{Client, KeyRange, Put, Watch};
//!
//! let client = Client::connect(["127.0.0.1:2379"])?;
//! // The key is bound to the lease: the cluster deletes it soon after this program stops.
//! let lease = client.lease(Duration::from_secs(10)).await?;
//! client.kv().put(Put::new("here/me", "10.0.0.7").lease(lease.id())).await?;
//! let mut watching = client.watch(Watch::new(KeyRange::prefix("here/"))).await?;
//! tokio::select! {
//!     reason = lease.lost() => eprintln!("nobody sees me any more: {reason}"),
//!     events = watching.next() => println!("others come and go: {:?}", events?),
//! }
//! # Ok(()) }
//! ```
//!
//! The modules, in reading order:
//!
//! - `client`: [`Client`], the calls that need no session; `builder`: [`ClientBuilder`];
//! - `session`: [`Session`], with its renewals, events and idempotent requests, and [`Resumed`], a
//!   session resumed after a process restart;
//! - `primitives`: [`LockGuard`], [`Leadership`], [`Observer`], [`Transfer`], [`Slots`],
//!   [`Counter`], [`Barrier`], [`Sequence`], timestamps and [`SafePoint`];
//! - `queue`: [`Queue`], [`Claim`] and [`Worker`], and [`QueueAdmin`] for operators;
//! - `tasks` (a cargo feature): typed jobs that are routed by name;
//! - [`testing`]: a local server for your tests, and a way to run a queue's jobs at once;
//! - `throttle`: warnings that would otherwise repeat;
//! - `outage`: deadlines, and the worker and leader loop that replace a lost session;
//! - `kv`: [`Kv`], [`WatchStream`] and [`Lease`];
//! - [`config`]: history, rollback, import and export of keys;
//! - `namespace`: the prefix of [`Client::namespace`];
//! - `cache`: [`Cache`]; `discovery` (a cargo feature): the service registry and its channel;
//! - `admin`: [`Members`], [`Users`], [`Snapshot`] and [`Readiness`];
//! - `transport`: connections, authentication, retries and failover; `error`: [`Error`];
//! - [`session_state`], [`requests`] and [`watch_state`]: state machines without a clock or I/O,
//!   so that the simulator runs the same code.
//!
//! Invariants:
//!
//! - The client abandons a session or lease before the cluster can expire it, and never revives
//!   one.
//! - A request with a request ID is retried until its outcome is known or the session has ended.
//! - A write without a request ID is retried only if the previous attempt definitely had no effect.
//! - A dropped guard, claim or pending request leaks nothing: the client releases or cancels it in
//!   the background.
//!
//! A lock alone does not protect data: its holder may be paused, lose the lock, and write again
//! before it detects the loss. The fencing token does protect data, provided the storage behind the
//! lock rejects every token lower than the highest it has seen.

mod admin;
mod builder;
mod cache;
mod client;
mod clock;
pub mod config;
#[cfg(feature = "discovery")]
mod discovery;
mod error;
mod kv;
mod namespace;
mod outage;
mod primitives;
mod queue;
mod session;
#[cfg(feature = "tasks")]
pub mod tasks;
pub mod testing;
mod throttle;
mod transport;

pub use admin::history::{Callers, History, HistoryQuery};
pub use admin::members::{MemberInfo, Members};
pub use admin::readiness::Readiness;
pub use admin::snapshot::Snapshot;
pub use admin::users::{Access, Permission, Resource, Users};
pub use builder::ClientBuilder;
pub use bytes::Bytes;
pub use cache::{Cache, CacheSnapshot};
pub use client::{Client, ServerStatus};
pub use conclave_proto::v1::history_event::Subject as HistorySubject;
pub use conclave_proto::v1::job_info::Status as JobStatus;
pub use conclave_proto::v1::{
    BarrierInfo, BatchOutcome, BlockedSlot, CallerLoad, Clock, Contender, CounterInfo, Deadlock,
    DeadlockWait, ElectionInfo, HistoryEvent, HistoryGap, HistoryHolder, JobInfo, Leader, LockInfo,
    Member, QueueDiskStatus, QueueInfo, QueueOrdering, QueuePolicy, QueueSettings, QueueTotals,
    SafePointHold, SafePointInfo, SafePointPin, ScheduleInfo, SessionInfo, SetQueuePolicyRequest,
    SlotMember, SlotsInfo, SpaceNotice, StatusResponse, StepDown, TakenJob,
};
#[cfg(feature = "discovery")]
pub use discovery::{
    Service,
    channel::ServiceChannel,
    instance::{Instance, NewInstance},
    registration::{Registration, RegistrationStatus},
    watch::{Instances, ServiceWatch},
};
pub use error::Error;
pub use kv::keys::{Event, EventKind, KeyRange, KeyValue};
pub use kv::lease::{Lease, LeaseInfo, Leases};
pub use kv::txn::{Compare, Compared, ComparedValue, Op, OpResult, Txn, TxnDone};
pub use kv::watch::{Watch, WatchStream};
pub use kv::watch_state;
pub use kv::{Delete, Deleted, Get, GetResponse, Kv, Put, PutResponse, SortBy};
pub use primitives::barrier::{Barrier, Opened};
pub use primitives::counter::Counter;
pub use primitives::election::{Campaign, Leadership, stand_by};
pub use primitives::lock::{Deadlocks, LockGuard, LockRequest, LockSpec};
pub use primitives::observe::{Observed, Observer};
pub use primitives::safe_point::{Pin, SafePoint, SafePointDetails};
pub use primitives::sequence::{Numbered, Sequence};
pub use primitives::slots::{Slot, Slots};
pub use primitives::transfer::Transfer;
pub use queue::admin::{BatchProgress, ChangeProgress, JobSearch, QueueAdmin, Redriven, Rule};
pub use queue::job::{Claim, Job};
pub use queue::outcome::{ClaimEnd, JobOutcome};
pub use queue::trace::TraceContext;
pub use queue::work::{Next, Worker};
pub use queue::{NewJob, PutJob, Queue, Take};
pub use session::credentials::Credentials;
pub use session::requests;
pub use session::resume::{Candidacy, Resumed, Waiting};
pub use session::state as session_state;
pub use session::{Session, SessionOptions};
pub use session_state::{FAILOVER_TTL_MIN, LossReason, Status};

// Names of earlier releases.
#[doc(hidden)]
pub use {
    GetResponse as Found, PutResponse as Written, QueueAdmin as Queues, WatchStream as Watching,
};

#[cfg(doctest)]
#[doc = include_str!("../README.md")]
struct ReadmeExamples;
