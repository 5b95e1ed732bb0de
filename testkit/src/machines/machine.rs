//! One machine: a network namespace with an address, and a mount namespace with its own files.

use std::{
    fs, io,
    net::Ipv4Addr,
    path::{Path, PathBuf},
};

use super::{
    Disks, Hosts,
    namespaces::{Holder, Namespaces, enter_without_pids},
};

/// Names resolve only through the machine's hosts file, and not through the host's cache.
const SETUP: &str = r#"
ip link set lo up
ip link add eth0 type veth peer name "$PORT" netns "$NETWORK"
ip address add "$ADDRESS/16" dev eth0
ip link set eth0 up
mount --bind "$HOME/hosts" /etc/hosts
mount --bind "$HOME/nsswitch.conf" /etc/nsswitch.conf
[ ! -d /run/nscd ] || mount -t tmpfs none /run/nscd"#;

/// A machine on a [`Network`](super::Network).
#[derive(Debug)]
pub struct Machine {
    /// Its address.
    pub address: Ipv4Addr,
    /// What names resolve to on it.
    pub hosts: Hosts,
    /// Where it stores data.
    pub disks: Disks,
    pub(super) namespaces: Namespaces,
    home: PathBuf,
    _holder: Holder,
}

impl Machine {
    /// The other end of its link appears as `port` in the namespace of the process `network`.
    pub(super) fn boot(
        network: u32,
        port: &str,
        address: Ipv4Addr,
        home: PathBuf,
    ) -> io::Result<Self> {
        fs::create_dir_all(&home)?;
        fs::write(home.join("nsswitch.conf"), "hosts: files\n")?;
        let hosts = Hosts::create(&home.join("hosts"))?;
        let mut unshare = enter_without_pids(network);
        unshare.args(["unshare", "--net", "--mount"]);
        unshare.env("HOME", &home).env("PORT", port);
        unshare.env("NETWORK", network.to_string());
        unshare.env("ADDRESS", address.to_string());
        let holder = Holder::start(unshare, SETUP)?;
        let machine = holder.pid();
        let namespaces = Namespaces { network, machine };
        Ok(Self {
            address,
            hosts,
            disks: Disks::create(namespaces, &home)?,
            namespaces,
            home,
            _holder: holder,
        })
    }

    /// The directory with all its files.
    pub fn home(&self) -> &Path {
        &self.home
    }
}
