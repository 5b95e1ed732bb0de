//! The name of a session that was given none.

/// `HOST/PID`, which tells an operator where the holder of a lock or job runs.
pub(super) fn of_process() -> String {
    let host = host();
    // A name has at most 256 bytes.
    let host = &host[..host.floor_char_boundary(240)];
    format!("{host}/{}", std::process::id())
}

#[cfg(unix)]
fn host() -> String {
    let system = rustix::system::uname();
    system.nodename().to_string_lossy().into_owned()
}

#[cfg(not(unix))]
fn host() -> String {
    std::env::var("COMPUTERNAME").unwrap_or_default()
}
