//! The deterministic simulator.
//!
//! In reading order: [`world`] runs the events, and [`node`] is a server. [`client`], [`counter`],
//! [`jobs`], [`limited`], [`scheduler`], [`register`], [`kv`], [`lease`], [`timestamps`], [`watch`]
//! and [`operator`] are workloads, mostly driven by [`pace`], optionally as [`users`]. [`faults`]
//! injects faults, [`members`] adds and removes servers, and [`context`] is the shared state.
//! [`checks`] feeds the checkers, using [`replay`] for committed entries.

mod alarm;
mod checks;
mod client;
mod clock;
mod context;
mod counter;
mod faults;
mod jobs;
mod kv;
mod lease;
mod limited;
mod link;
mod members;
mod network;
mod node;
mod operator;
mod pace;
mod plain;
mod queue;
mod register;
mod replay;
mod scheduler;
mod settings;
mod stream;
mod tally;
mod timestamps;
mod users;
mod watch;
mod world;

pub(crate) use self::{
    tally::Tally,
    world::{Outcome, World},
};
