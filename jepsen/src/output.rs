//! Console output that tolerates a closed pipe.

use std::io::Write as _;

/// Writes to standard output. Errors are ignored, since its reader may have closed it.
pub(crate) fn say(text: &str) {
    std::io::stdout().lock().write_all(text.as_bytes()).ok();
}

/// Writes to standard error.
pub(crate) fn warn(text: &str) {
    std::io::stderr().lock().write_all(text.as_bytes()).ok();
}
