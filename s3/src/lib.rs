//! Blocking access to S3-compatible storage, for Conclave's snapshots. This crate is internal to
//! Conclave, and any release may change it.
//!
//! It wraps `object_store`, so that the server compiles none of that crate's generics. Every request
//! ends within a bounded time, and any thread may make one, with or without a Tokio runtime.

mod bucket;
mod client;
mod object;
mod responses;
mod settings;
mod transport;
mod upload;
mod url;

pub use self::{
    bucket::{Bucket, Entry},
    object::Object,
    upload::Upload,
    url::Url,
};
