//! Why the relay cannot go on, and whether waiting may help.

use std::{error::Error as _, io, time::Duration};

use conclave_client::LossReason;

/// A failure of the relay. No message contains the URL.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// The URL, or a file that it names, cannot be used.
    #[error("cannot use the URL of PostgreSQL: {0}")]
    Url(String),
    /// The schema is missing, has another version, or may not be used.
    #[error("{0}")]
    Schema(String),
    /// A connection or a statement failed.
    #[error("PostgreSQL: {}", describe(.0))]
    Postgres(#[from] tokio_postgres::Error),
    /// The name of a host has no address.
    #[error("PostgreSQL: cannot resolve the host's name: {0}")]
    Lookup(io::Error),
    /// None of several hosts or addresses accepted a connection.
    #[error("{reasons}")]
    Hosts {
        /// What happened at each.
        reasons: String,
        /// Whether a host that seems to be down may yet become the primary.
        is_outage: bool,
    },
    /// A connection or a statement took longer than this.
    #[error("PostgreSQL has not responded for {0:?}")]
    Timeout(Duration),
    /// A call to Conclave failed.
    #[error("Conclave: {0}")]
    Conclave(#[from] conclave_client::Error),
    /// The relay may not use its own lock or queue, which have this name.
    #[error("the relay's user in Conclave needs readwrite for the lock and the queue `{0}`")]
    Forbidden(String),
    /// See [`crate::adopt`].
    #[error(
        "this database's jobs go to another cluster; check the URL and the endpoints; if this cluster \
         replaces that one, or the database is a copy, run `conclave postgres adopt`"
    )]
    OtherCluster,
    /// Another relay may have taken over.
    #[error("the lock was lost: {0}")]
    LockLost(LossReason),
}

impl Error {
    /// Whether this looks like an outage, rather than a wrong setting.
    pub(crate) fn is_outage(&self) -> bool {
        match self {
            Self::Url(_) | Self::Schema(_) | Self::Forbidden(_) | Self::OtherCluster => false,
            Self::Postgres(error) => is_outage(error),
            Self::Conclave(error) => {
                error.is_retryable() || error.may_have_applied() || error.is_no_space()
            }
            Self::Hosts { is_outage, .. } => *is_outage,
            Self::Lookup(_) | Self::Timeout(_) | Self::LockLost(_) => true,
        }
    }
}

pub(crate) fn is_forbidden(error: &conclave_client::Error) -> bool {
    matches!(error, conclave_client::Error::Server { reason, .. } if reason == "PERMISSION_DENIED")
}

fn is_outage(error: &tokio_postgres::Error) -> bool {
    let Some(error) = error.as_db_error() else {
        let is_io = error.source().is_some_and(|it| it.is::<io::Error>());
        return error.is_closed() || (is_io && conclave_tls::explain(error).is_none());
    };
    match error.code().code().get(..2) {
        // PgBouncer gives all its errors this class.
        Some("08") => ![
            "authentication failed",
            "no such",
            "unsupported",
            "required",
        ]
        .iter()
        .any(|it| error.message().contains(it)),
        // A replica, a conflict, too few resources, a lock's timeout, a start or a shutdown.
        class => matches!(class, Some("25" | "40" | "53" | "55" | "57")),
    }
}

/// The driver's own message leaves out the cause.
pub(crate) fn describe(error: &tokio_postgres::Error) -> String {
    if let Some(error) = error.as_db_error() {
        return error.message().to_owned();
    }
    match conclave_tls::explain(error).or_else(|| error.source().map(ToString::to_string)) {
        Some(cause) => format!("{error}: {cause}"),
        None => error.to_string(),
    }
}
