//! Reports the server's state to systemd, for `Type=notify` units such as etcd's.

use std::{
    env,
    ffi::OsStr,
    io,
    os::unix::{
        ffi::OsStrExt as _,
        net::{SocketAddr, UnixDatagram},
    },
};

/// Clients and members can connect.
pub const READY: &str = "READY=1";
/// The server is shutting down.
pub const STOPPING: &str = "STOPPING=1";

/// Sends a state to the socket in `NOTIFY_SOCKET`. Does nothing if that is not set.
pub fn notify(state: &str) {
    let socket = env::var_os("NOTIFY_SOCKET").filter(|socket| !socket.is_empty());
    if let Some(socket) = socket
        && let Err(error) = send(&socket, state)
    {
        tracing::warn!(?socket, state, %error, "cannot notify systemd");
    }
}

fn send(socket: &OsStr, state: &str) -> io::Result<()> {
    let address = match socket.as_bytes().strip_prefix(b"@") {
        #[cfg(target_os = "linux")]
        Some(name) => <SocketAddr as std::os::linux::net::SocketAddrExt>::from_abstract_name(name)?,
        _ => SocketAddr::from_pathname(socket)?,
    };
    UnixDatagram::unbound()?.send_to_addr(state.as_bytes(), &address)?;
    Ok(())
}
