//! Writes a snapshot to a [`Store`].

use std::{
    io::{self, Write},
    path::{Path, PathBuf},
};

use conclave_s3::Upload;

use super::{PartFile, Piped, Published, Snapshot, Store, store::url};

/// A snapshot being written. It appears under its name only once it is complete and verified.
#[derive(Debug)]
pub struct Draft(Kind);

#[derive(Debug)]
enum Kind {
    File(PartFile),
    Object(Box<Piped<Upload>>, Store, PathBuf),
}

/// A complete snapshot.
#[derive(Debug)]
pub struct Saved {
    /// Its size.
    pub bytes: u64,
    /// See [`Snapshot::hash`](super::Snapshot::hash).
    pub hash: String,
    /// `None` if it cannot be read back.
    pub is_possibly_stale: Option<bool>,
    /// Likewise.
    pub lost_bodies: Option<u64>,
}

impl Saved {
    pub(super) fn of(snapshot: Snapshot) -> Self {
        Self {
            bytes: snapshot.bytes,
            hash: snapshot.hash,
            is_possibly_stale: Some(snapshot.is_possibly_stale),
            lost_bodies: Some(snapshot.header.lost_bodies),
        }
    }

    /// A snapshot that was not read back.
    pub fn unread(bytes: u64, hash: String) -> Self {
        Self {
            bytes,
            hash,
            is_possibly_stale: None,
            lost_bodies: None,
        }
    }
}

impl Draft {
    /// Fails if the path cannot be written. An object needs no local space.
    pub fn create(path: &Path) -> io::Result<Self> {
        let store = Store::of(path)?;
        Ok(Self(match &store {
            Store::Disk => Kind::File(PartFile::create(path)?),
            Store::Bucket(bucket) => {
                let upload = Piped::to(bucket.create(&url(path)?)?);
                Kind::Object(Box::new(upload), store, path.to_owned())
            }
        }))
    }

    /// Whether writes wait for the network.
    pub fn is_remote(&self) -> bool {
        matches!(self.0, Kind::Object(..))
    }

    /// Takes the whole snapshot, including its hash.
    pub fn writer(&mut self) -> &mut dyn Write {
        match &mut self.0 {
            Kind::File(part) => &mut part.file,
            Kind::Object(upload, ..) => upload,
        }
    }

    /// Verifies the snapshot, and makes it durable under its name.
    pub fn publish(self) -> io::Result<Published> {
        let (saved, object) = match self.0 {
            Kind::File(part) => (Saved::of(part.finish()?), None),
            Kind::Object(upload, store, path) => {
                let (upload, bytes, hash) = upload.end()?;
                upload.finish()?;
                (Saved::unread(bytes, hash), Some((store, path)))
            }
        };
        Ok(Published { saved, object })
    }
}
