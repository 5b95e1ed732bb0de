//! Runs user commands and ensures that they do not outlive their lock, leadership, slot or job.

pub(crate) mod blocker;
pub(crate) mod group;
pub(crate) mod held;
pub(crate) mod hold;
pub(crate) mod stat;
pub(crate) mod supervise;
pub(crate) mod suspension;
pub(crate) mod watchdog;
