//! Exports a prefix.

use bytes::Bytes;

use crate::{
    config::{
        ConfigError, Entries,
        scan::{is_transient, scan},
    },
    kv::{
        Kv,
        keys::{KeyRange, KeyValue},
    },
};

/// The keys of a prefix at one revision. Returned by [`Kv::export`].
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Export {
    /// The revision that was read.
    pub revision: i64,
    /// The keys, without the prefix, and their values.
    pub entries: Entries,
    /// The number of keys that were omitted because they are bound to a lease.
    pub leased: usize,
}

impl Kv {
    /// Reads all keys with a prefix at one revision, by default the latest, however many there are.
    /// Omits keys that are bound to a lease, since importing them would make them permanent.
    ///
    /// # Errors
    /// [`ConfigError::Compacted`] and [`ConfigError::NoSuchRevision`] for an unreadable revision.
    pub async fn export(
        &self,
        prefix: impl Into<Bytes>,
        revision: Option<i64>,
    ) -> Result<Export, ConfigError> {
        let prefix = prefix.into();
        let mut entries = Entries::new();
        let mut leased = 0;
        let add = |kv: KeyValue| {
            if is_transient(&kv) {
                leased += 1;
            } else {
                entries.insert(kv.key.slice(prefix.len()..), kv.value);
            }
        };
        let revision = scan(self, &KeyRange::prefix(prefix.clone()), revision, add).await?;
        Ok(Export {
            revision,
            entries,
            leased,
        })
    }
}
