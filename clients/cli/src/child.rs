//! Runs the user's commands, and makes sure that they end with the lock, leadership or job.

pub(crate) mod group;
pub(crate) mod hold;
pub(crate) mod stat;
pub(crate) mod suspension;
pub(crate) mod watchdog;
