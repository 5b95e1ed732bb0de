//! The exit codes of a server, by which a supervisor decides whether to start it again.
//!
//! After a power cut, a machine may boot before its DHCP server, or before the agent that writes its
//! certificate. The server cannot start then, but it can a few seconds later. A server whose disk
//! has failed must stay down instead, and by default both exit with the same code.
//!
//! So with `--exit-to-retry`, a start that fails because an address or a file is missing exits with
//! [`RETRY`]. Every other failure keeps its code, and so does any after the server has run.

use std::{ffi::OsString, path::Path};

use conclave_server::server::{ServerError, is_missing};

use crate::common::failure::{Failure, GENERAL, USAGE, chain};

/// `EX_TEMPFAIL` of `sysexits.h`.
const RETRY: u8 = 75;

/// Whether a missing address or file gives [`RETRY`].
#[derive(Clone, Copy, Debug)]
pub(super) struct Retry(pub(super) bool);

impl Retry {
    /// The failure for an error of a server that has not run yet.
    pub(super) fn failure(self, error: ServerError) -> Failure {
        if self.0 && error.is_due_to_missing_resource() {
            Failure::new(RETRY, chain(&error))
        } else {
            failure(error)
        }
    }

    /// Checks the file of a flag that the command is about to read itself, if the flag is set.
    pub(super) fn check_file(self, flag: &str, file: Option<&OsString>) -> Result<(), Failure> {
        let path = file.filter(|file| !file.is_empty()).map(Path::new);
        if let Some(path) = path.filter(|path| self.0 && is_missing(path)) {
            let message = format!("--{flag} {}: the file is missing or empty", path.display());
            return Err(Failure::new(RETRY, message));
        }
        Ok(())
    }
}

/// The failure for an error that is not retried.
pub(super) fn failure(error: ServerError) -> Failure {
    match error {
        ServerError::Options(_) | ServerError::Tls(_) | ServerError::Jwt(_) => {
            Failure::new(USAGE, chain(&error))
        }
        _ => Failure::new(GENERAL, chain(&error)),
    }
}
