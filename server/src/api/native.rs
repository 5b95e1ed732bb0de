//! The `conclave.v1` services, one per module. `validate` checks their requests, `convert` builds
//! their responses, `events` streams session events, and `dispatch` finds the handler of a call.

pub(crate) mod barrier;
mod blocking_key;
pub(crate) mod channel;
pub(crate) mod cluster;
mod convert;
mod cooperative;
pub(crate) mod counter;
mod dispatch;
pub(crate) mod election;
mod events;
pub(crate) mod history;
pub(crate) mod inspect;
pub(crate) mod keys;
pub(crate) mod lock;
pub(crate) mod oracle;
pub(crate) mod queue;
pub(crate) mod renewal;
pub(crate) mod safe_point;
pub(crate) mod session;
pub(crate) mod slots;
mod validate;
mod waiter;
