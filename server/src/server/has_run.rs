//! Notes outside of the data directory that a cluster has run; see `formation::empty`.

use std::{io::ErrorKind, sync::Arc};

use tokio::time;

use super::HEALTH_EVERY;
use crate::{api::http, node::context::ServiceContext, storage};

const TEXT: &str =
    "A Conclave cluster has run here. While this file exists, no empty one is founded.\n";

/// Creates the file of `--has-run-file` once the member has served.
pub(super) async fn note(context: Arc<ServiceContext>) {
    let file = context.settings.has_run_file.as_ref();
    let Some(file) = file.filter(|it| !it.exists()) else {
        return;
    };
    while http::is_ready(&context).await.is_err() {
        time::sleep(HEALTH_EVERY).await;
    }
    match storage::replace_file(file, TEXT.as_bytes()) {
        // Another program provides the file, as in Kubernetes.
        Err(error) if error.kind() == ErrorKind::ReadOnlyFilesystem => {}
        Err(error) => {
            tracing::error!(%error, file = %file.display(), "cannot write --has-run-file")
        }
        Ok(()) => {}
    }
}
