//! The operations on a bucket.

use std::{
    io::{self, ErrorKind},
    sync::Arc,
    time::SystemTime,
};

use object_store::{ListResult, ObjectMeta, ObjectStore as _, ObjectStoreExt as _, path::Path};

use crate::{Object, Upload, Url, client::Client};

/// A client for one bucket. Its methods use only the path of a URL.
#[derive(Debug)]
pub struct Bucket(Arc<Client>);

/// A file in a listing.
#[derive(Debug)]
pub struct Entry {
    /// The last part of its path.
    pub name: String,
    /// Its size.
    pub bytes: u64,
    /// When it was written, by the clock of the storage.
    pub modified: SystemTime,
}

impl Bucket {
    /// Checks the `AWS_*` variables, but makes no request.
    pub fn of(url: &Url) -> io::Result<Self> {
        Ok(Self(Arc::new(Client::new(&url.bucket)?)))
    }

    /// The complete objects directly in a folder. Empty only if an S3 server has the bucket, and
    /// nothing hides the folder.
    pub fn list(&self, folder: &Url) -> io::Result<Vec<Entry>> {
        let mut listed = self.below(folder)?;
        // Web consoles create a folder as an empty object.
        listed.objects.retain(|it| it.location != folder.key);
        if is_empty(&listed) {
            self.check_is_s3(folder)?;
            self.check_is_not_hidden(folder)?;
        }
        let entry = |object: ObjectMeta| Entry {
            name: object.location.filename().unwrap_or_default().to_owned(),
            bytes: object.size,
            modified: object.last_modified.into(),
        };
        Ok(listed.objects.into_iter().map(entry).collect())
    }

    fn below(&self, url: &Url) -> io::Result<ListResult> {
        let key = url.key.clone();
        self.0
            .call(|store| async move { store.list_with_delimiter(Some(&key)).await })
    }

    /// False if an S3 server says that the object is missing, or beyond the keys' permissions.
    fn has(&self, key: Path) -> io::Result<bool> {
        match self.0.call(|store| async move { store.get(&key).await }) {
            Err(error) if error.kind() == ErrorKind::Other => Err(error),
            answer => Ok(answer.is_ok()),
        }
    }

    /// `object_store` takes any well-formed web page for an empty listing. Only an S3 server also
    /// has the right error for a missing object, which depends on the caller's permissions.
    fn check_is_s3(&self, folder: &Url) -> io::Result<()> {
        if self.has(folder.key.clone().join("conclave-missing-object"))? {
            Err(io::Error::other(format!(
                "{} is not an S3 server",
                self.0.server
            )))
        } else {
            Ok(())
        }
    }

    /// MinIO lists nothing in a folder once an object has the folder's name, even an empty one
    /// that is meant to mark the folder. A marker whose name ends with `/` does no harm.
    fn check_is_not_hidden(&self, folder: &Url) -> io::Result<()> {
        let Url { bucket, key, .. } = folder;
        if key.as_ref().is_empty() || !self.has(key.clone())? {
            return Ok(());
        }
        Err(io::Error::other(format!(
            "the object s3://{bucket}/{key} has the name of the folder, and may hide the backups in \
             it: move that object away, or name another folder"
        )))
    }

    /// Opens an object for reading. Fails with `UnexpectedEof` if it is empty.
    pub fn open(&self, url: &Url) -> io::Result<Object> {
        url.check_object()?;
        Object::open(Arc::clone(&self.0), url.key.clone())
    }

    /// Starts to write an object. An existing one stays until [`Upload::finish`]. Refuses the
    /// name of a folder, whose files the object could hide.
    pub fn create(&self, url: &Url) -> io::Result<Upload> {
        url.check_object()?;
        // This comes first, so that a server that is down is waited for only once.
        let upload = Upload::start(Arc::clone(&self.0), url.key.clone())?;
        // A failed listing must not prevent a backup. The keys may allow only writing.
        if self.below(url).is_ok_and(|it| !is_empty(&it)) {
            let Url { bucket, key, .. } = url;
            return Err(io::Error::other(format!(
                "it is a folder with objects in it; name a file, such as s3://{bucket}/{key}/backup.db"
            )));
        }
        Ok(upload)
    }

    /// Deletes an object.
    pub fn remove(&self, url: &Url) -> io::Result<()> {
        url.check_object()?;
        let key = url.key.clone();
        self.0.call(|store| async move { store.delete(&key).await })
    }
}

fn is_empty(listed: &ListResult) -> bool {
    listed.objects.is_empty() && listed.common_prefixes.is_empty()
}
