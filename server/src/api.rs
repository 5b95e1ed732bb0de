//! The client-facing APIs: `native`, `etcd`, both of them in `json`, `health` and `http`; and the
//! files of the web `console`.
//!
//! A request arrives on one of the `connections`; `routes` and `services` find its handler, and
//! `deadline` enforces its timeout.

pub(crate) mod connections;
mod console;
mod deadline;
pub(crate) mod etcd;
mod health;
pub(crate) mod http;
mod json;
pub(crate) mod native;
pub(crate) mod routes;
mod schemas;
mod services;
