//! The deterministic simulator.
//!
//! In reading order: [`world`] runs the events, and [`node`] is a server. [`workloads`] has the
//! clients, of which each seed draws a [`mix`], and which may run as [`users`]. [`faults`] injects faults, [`members`] adds and removes
//! servers, and [`context`] is the shared state.
//! [`checks`] feeds the checkers, using [`replay`] for committed entries.
//! [`formation`] is a smaller world of its own, in which disks and DNS records change under servers.

mod alarm;
mod checks;
mod clock;
mod context;
mod faults;
pub(crate) mod formation;
mod link;
mod members;
mod mix;
mod network;
mod node;
mod queue;
mod replay;
mod settings;
mod sickness;
mod slow_leader;
mod stream;
mod tally;
mod uplink;
mod users;
mod workloads;
mod world;

pub(crate) use self::{
    mix::{Mix, Workload},
    tally::Tally,
    world::{Outcome, World},
};
