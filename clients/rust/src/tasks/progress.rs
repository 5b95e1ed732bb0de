//! A job's progress as a typed value.

use serde::{Serialize, de::DeserializeOwned};

use super::strict;
use crate::{
    error::{Error, invalid},
    queue::job::Job,
};

impl Job {
    /// Decodes [`Job::progress`]. Needs the cargo feature `tasks`.
    ///
    /// # Errors
    /// [`Error::InvalidArgument`] if the value does not fit the type, as when an earlier release of
    /// the worker has saved it.
    pub fn progress_as<T: DeserializeOwned>(&self) -> Result<Option<T>, Error> {
        let decoded = self.progress().map(|json| serde_json::from_str(&json));
        let misfit = |error| invalid(format!("the progress does not fit its type: {error}"));
        decoded.transpose().map_err(misfit)
    }

    /// Encodes a value for [`Job::set_progress`]. Needs the cargo feature `tasks`.
    ///
    /// # Errors
    /// [`Error::InvalidArgument`] if it cannot be encoded unchanged, as JSON of at most 1,024 bytes.
    pub fn set_progress_as<T: Serialize + ?Sized>(&self, value: &T) -> Result<(), Error> {
        let unfit = |error| invalid(format!("the progress cannot be encoded: {error}"));
        strict::check(value).map_err(unfit)?;
        self.set_progress(serde_json::to_string(value).map_err(|it| unfit(it.to_string()))?)
    }
}
