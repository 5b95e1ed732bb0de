//! What only programs written for earlier releases use.

use conclave_proto::internal::command::Body;

use super::deletions::has_delete;

/// Whether a command may delete a range of keys.
pub fn deletes_range(body: &Body) -> bool {
    has_delete(body, &|delete| !delete.end.is_empty())
}
