//! The bridge that connects machines.
//!
//! Tests run concurrently, and each wants port 2379 on 10.0.0.1. So each has its own bridge, in a
//! network namespace that has no link to the host.

use std::{
    io,
    net::Ipv4Addr,
    path::{Path, PathBuf},
    sync::atomic::{AtomicU16, Ordering},
};

use super::{
    Machine,
    namespaces::{Holder, Namespaces, command},
};
use crate::skip;

/// A network of machines. Dropping it kills all programs on them.
#[derive(Debug)]
pub struct Network {
    holder: Holder,
    directory: PathBuf,
    machines: AtomicU16,
}

impl Network {
    /// Creates a network whose machines keep their files in `directory`, an absolute path. Fails
    /// if a tool is missing, or this user may not create namespaces.
    pub fn new(directory: &Path) -> io::Result<Self> {
        let mut unshare = command("unshare");
        unshare.args(["--map-root-user", "--net", "--mount"]);
        unshare.args(["--pid", "--fork", "--kill-child"]);
        let setup = "nsenter --version >/dev/null; ip link add lan up type bridge";
        Ok(Self {
            holder: Holder::start(unshare, setup)?,
            directory: directory.to_owned(),
            machines: AtomicU16::new(0),
        })
    }

    /// Like [`Network::new`], but calls [`skip`] if that fails.
    pub fn or_skip(directory: &Path) -> Option<Self> {
        let report = |why: &_| skip(&format!("user namespaces, iproute2 and util-linux: {why}"));
        Self::new(directory).inspect_err(report).ok()
    }

    /// Adds a machine at an address that no other has had. `label` is part of its directory's name.
    pub fn add_machine(&self, label: &str) -> Machine {
        let number = self.machines.fetch_add(1, Ordering::Relaxed) + 1;
        let [high, low] = number.to_be_bytes();
        let (address, port) = (Ipv4Addr::new(10, 0, high, low), format!("port{number}"));
        let home = self.directory.join(format!("{number}-{label}"));
        let network = self.holder.pid();
        let machine = Machine::boot(network, &port, address, home).expect("a machine");
        let bridge = Namespaces {
            network,
            machine: network,
        };
        let connected = bridge.run(&["ip", "link", "set", &port, "master", "lan", "up"]);
        connected.expect("a port of the bridge");
        machine
    }
}
