//! The Rust client for Conclave: locks, elections, job queues and timestamps for programs on many
//! machines. Keep one [`Client`] and clone it. It fails over between the members, and the calls below
//! work again by themselves after an outage.
//!
//! ```no_run
//! # #[tokio::main(flavor = "current_thread")]
//! # async fn main() -> Result<(), conclave_client::Error> {
//! use conclave_client::{Client, Job, Session, SessionOptions};
//!
//! let client = Client::connect(["127.0.0.1:2379"])?;
//!
//! // A lock: one holder at a time, among all tasks and machines.
//! client.lock("deploy").run(async |guard| deploy(guard.token()).await).await?;
//!
//! // A job queue: a job whose handler fails is retried.
//! client.queue("mail").put("to ann").await?;
//! async fn send(job: Job) -> std::io::Result<()> {
//!     println!("sending {:?}", job.body());
//!     Ok(())
//! }
//! tokio::spawn(client.queue("mail").worker().run(send));
//!
//! // A timestamp: unique, and higher than every earlier one.
//! println!("{}", client.timestamp().await?);
//!
//! // An election: the function runs in one process at a time.
//! let campaign = |session: &Session| session.campaign("primary");
//! client.lead(SessionOptions::default(), campaign, |leadership| async move {
//!     println!("primary in term {}", leadership.term());
//!     leadership.stepping_down().await;
//! }).await?;
//! # Ok(()) }
//! # async fn deploy(_token: u64) {}
//! ```
//!
//! | to | begin with |
//! |---|---|
//! | exclude others, or limit how many run | [`Client::lock`], [`LockRequest`] |
//! | have one leader, or spread slots over instances | [`Client::lead`], [`Client::slots`], [`Observer`] |
//! | enqueue and run jobs | [`Client::queue`], [`NewJob`], [`Worker`]; [`QueueAdmin`] for operators; the cargo feature `tasks` for typed jobs |
//! | serve several queues with one worker | [`Client::queue_set`] |
//! | limit or pause one tenant's jobs | [`Next::snooze_group`], [`QueueAdmin::limit_group`], [`QueueAdmin::groups`] |
//! | follow or cancel a job, and resume a long one | [`Queue::job`], [`Job::set_progress`] |
//! | order events | [`Client::timestamp`], [`SafePoint`] |
//! | count, or wait for others | [`Counter`], [`Barrier`], [`Sequence`] |
//! | keep keys and configuration | [`Client::kv`], [`Client::watch`], [`Cache`], [`config`] |
//! | end several locks together, or resume them after a restart | [`Client::session`], [`Client::resume`] |
//! | test your program | [`testing`] |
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
//! # Guarantees
//!
//! - The client abandons a session or lease before the cluster can expire it, and never revives
//!   one.
//! - Sessions and leases are renewed even while the runtime is blocked, so a program that hangs keeps
//!   its locks. [`ClientBuilder::runtime`] changes that.
//! - A request with a request ID is retried until its outcome is known or the session has ended.
//! - A write without a request ID is retried only if the previous attempt definitely had no effect.
//! - Once its grant is known to be lost, the function of a lock, a leader or a slot writes nothing
//!   more through that client, except in [`despite_loss`].
//! - A dropped guard, claim or pending request is released or cancelled in the background. A program
//!   that exits first leaves it until the session expires, so prefer [`LockRequest::run`] in `main`.
//!
//! A lock alone does not protect data: its holder may be paused, lose the lock, and write again
//! before it detects the loss. The fencing token does protect data, provided the storage behind the
//! lock rejects every token lower than the highest it has seen.

// The modules, in reading order:
//
// - `client` and `builder`: the calls that need no session, and those on the shared one;
// - `session`: renewals, events, idempotent requests, and resuming after a restart;
// - `primitives`, `queue`, `tasks`, `kv`, `cache`, `config`, `discovery` and `admin`: the features;
// - `outage`: deadlines, and the loops that replace a lost session;
// - `namespace`, `throttle`, `transport` and `error`: prefixes, warnings that would repeat,
//   connections with retries and failover, and errors;
// - `session_state`, `requests` and `watch_state`: state machines without a clock or I/O, so that
//   the simulator runs the same code.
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
    DeadlockWait, ElectionInfo, GroupInfo, GroupRate, HistoryEvent, HistoryGap, HistoryHolder,
    IssuerStatus, JobInfo, Leader, LockInfo, Member, QueueDiskStatus, QueueInfo, QueueOrdering,
    QueuePolicy, QueueSettings, QueueTotals, SafePointHold, SafePointInfo, SafePointPin,
    ScheduleInfo, SessionInfo, SlotMember, SlotsInfo, SpaceNotice, StatusResponse, StepDown,
    TakenJob,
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
pub use queue::admin::{
    BatchProgress, ChangeProgress, GroupLimits, GroupSearch, JobSearch, LargestGroups, QueueAdmin,
    QueueOptions, Redriven, Rule,
};
pub use queue::job::{Claim, Job};
pub use queue::job_ref::JobRef;
pub use queue::outcome::{ClaimEnd, JobOutcome, WaitError};
pub use queue::set::QueueSet;
pub use queue::trace::TraceContext;
pub use queue::work::{Next, Worker};
pub use queue::{NewJob, PutJob, Queue, Take};
pub use session::credentials::Credentials;
pub use session::requests;
pub use session::resume::{Candidacy, Resumed, Waiting};
pub use session::state as session_state;
pub use session::{Session, SessionOptions};
pub use session_state::{FAILOVER_TTL_MIN, LossReason, Status};
pub use transport::block::despite_loss;

#[cfg(doctest)]
#[doc = include_str!("../README.md")]
struct ReadmeExamples;
