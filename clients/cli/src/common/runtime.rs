//! The async runtime of commands.

use crate::common::failure::Failure;

/// Runs everything on one thread. If the servers run on the same machine, a second thread costs
/// more than it gains.
pub(crate) fn run<T>(work: impl Future<Output = Result<T, Failure>>) -> Result<T, Failure> {
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()?;
    runtime.block_on(work)
}
