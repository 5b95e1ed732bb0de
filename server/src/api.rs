//! The client-facing APIs: `native`, `etcd`, both of them in `json`, `health` and `http`; and the
//! files of the web `console`.
//!
//! A request arrives on one of the `connections`; `routes` and `services` find its handler, and
//! `deadline` enforces its timeout. `starting` holds it until the member can authorize it.
//! `request` and `response` keep large messages within the budget.

pub(crate) mod connections;
mod console;
mod deadline;
pub(crate) mod etcd;
mod framing;
mod health;
pub(crate) mod http;
pub(crate) mod json;
pub(crate) mod native;
mod request;
mod response;
pub(crate) mod routes;
mod schemas;
mod services;
mod starting;
