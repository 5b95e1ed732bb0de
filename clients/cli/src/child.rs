//! Runs user commands and ensures that they do not outlive their lock, leadership or job.

pub(crate) mod blocker;
pub(crate) mod group;
pub(crate) mod hold;
pub(crate) mod stat;
pub(crate) mod suspension;
pub(crate) mod watchdog;
