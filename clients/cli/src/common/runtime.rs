//! The async runtime for commands.

use crate::common::failure::Failure;

/// Runs `work` on one thread. With servers on the same machine, a second thread is a net loss.
pub(crate) fn run<T>(work: impl Future<Output = Result<T, Failure>>) -> Result<T, Failure> {
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()?;
    runtime.block_on(work)
}
