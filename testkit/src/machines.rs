//! Separate machines for servers, made of Linux namespaces.
//!
//! Servers on one host share its addresses, its `/etc/hosts` and its mounts. Some faults cannot
//! happen there: a name that resolves differently on two machines, a volume that is mounted late, or
//! two servers that both have the default settings.
//!
//! ```text
//!          Network: a bridge, and the user and PID namespaces of all machines
//!             |                             |
//!   Machine at 10.0.0.1           Machine at 10.0.0.2
//!     /etc/hosts                    /etc/hosts
//!     root disk and volume          root disk and volume
//!     Server a                      Server b
//! ```
//!
//! Everything is inside a user namespace, so it needs no privileges and cannot alter the host's
//! network. The test stays outside, and reaches a [`Server`] through an [`Api`]. All processes end
//! with the test's, even if that is killed. This needs `bash`, iproute2 and util-linux.

mod api;
mod disks;
mod hosts;
mod machine;
mod namespaces;
mod network;
mod process;
mod server;

pub use api::{Api, Member};
pub use disks::Disks;
pub use hosts::{Hosts, OWN_LOOPBACK};
pub use machine::Machine;
pub use network::Network;
pub use server::{Server, list_of, publish};

pub use crate::becomes_true;
