//! The simulated world, in reading order: [`world`] runs the events, [`node`] is a server.
//! [`client`], [`counter`], [`jobs`], [`limited`], [`scheduler`], [`register`], [`kv`], [`lease`],
//! [`timestamps`], [`watch`] and [`operator`] call the servers, most of them at a [`pace`], and
//! perhaps as [`users`].
//! [`faults`] causes trouble, [`members`] adds and removes servers,
//! [`context`] is what all of them share, and [`checks`] tells the checkers what happened, with
//! [`replay`] for what was committed.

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
