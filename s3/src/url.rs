//! The syntax of `s3://BUCKET/KEY`.

use std::{io, str::FromStr};

use object_store::path::Path;

/// A bucket, or a folder or an object in it. As in the AWS CLI, the key is not percent-encoded.
#[derive(Debug)]
pub struct Url {
    pub(crate) bucket: String,
    pub(crate) key: Path,
    is_folder: bool,
}

impl FromStr for Url {
    type Err = io::Error;

    fn from_str(text: &str) -> io::Result<Self> {
        let rest = text.strip_prefix("s3://").unwrap_or_default();
        let (bucket, key) = rest.split_once('/').unwrap_or((rest, ""));
        if !is_name(bucket) {
            return Err(invalid(
                "expected s3://BUCKET/PATH; a server's address belongs in AWS_ENDPOINT_URL",
            ));
        }
        // As in a file's path, since `$FOLDER/name` easily doubles a slash.
        let parts = Vec::from_iter(key.split('/').filter(|it| !it.is_empty()));
        Ok(Self {
            bucket: bucket.to_owned(),
            key: Path::parse(parts.join("/"))
                .map_err(|_| invalid("its path has `.`, `..` or a control character"))?,
            is_folder: key.is_empty() || key.ends_with('/'),
        })
    }
}

impl Url {
    /// Fails if it can only be a bucket or a folder.
    pub fn check_object(&self) -> io::Result<()> {
        if self.is_folder {
            Err(invalid("it names no file, as s3://BUCKET/backup.db does"))
        } else {
            Ok(())
        }
    }
}

/// Whether it can name a bucket or a region, which become part of a request's URL.
pub(crate) fn is_name(text: &str) -> bool {
    let is_allowed = |it: char| it.is_ascii_alphanumeric() || "-._".contains(it);
    text.starts_with(char::is_alphanumeric) && text.chars().all(is_allowed)
}

pub(crate) fn invalid(text: impl Into<String>) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidInput, text.into())
}
