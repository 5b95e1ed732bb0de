//! Steps that the tests of several areas share. What starts processes and servers is in `testkit`.

pub mod cli;
pub mod client;
pub mod disks;
pub mod fixtures;
pub mod issuer;
pub mod leaders;
pub mod load;
pub mod members;
pub mod queues;
pub mod refusals;
pub mod silencer;
pub mod snapshots;
pub mod timestamps;
pub mod users;
