//! A machine's `/etc/hosts`, which stands for all that it gets from the DNS.
//!
//! Machines do not see a change of the DNS at the same time. After `c.example` has moved, one may
//! still have the old address, and another none at all. So each has its own file, which a test can
//! change while servers run.

use std::{
    collections::BTreeMap, fs::File, io, net::Ipv4Addr, os::unix::fs::FileExt as _, path::Path,
};

/// The address to which Debian and Ubuntu map a machine's own name.
pub const OWN_LOOPBACK: Ipv4Addr = Ipv4Addr::new(127, 0, 1, 1);
/// The file keeps this size, so that a lookup never finds it truncated.
const BYTES: usize = 1_024;

/// The records that one machine sees.
#[derive(Debug)]
pub struct Hosts {
    file: File,
    records: BTreeMap<String, Ipv4Addr>,
}

impl Hosts {
    pub(super) fn create(path: &Path) -> io::Result<Self> {
        let (file, records) = (File::create(path)?, BTreeMap::new());
        let hosts = Self { file, records };
        hosts.write();
        Ok(hosts)
    }

    /// Makes `NAME.example` resolve to `address`.
    pub fn set(&mut self, name: &str, address: Ipv4Addr) {
        self.records.insert(name.to_owned(), address);
        self.write();
    }

    /// Makes `NAME.example` unknown.
    pub fn remove(&mut self, name: &str) {
        self.records.remove(name);
        self.write();
    }

    /// Writes in place, since the mount would not follow a rename.
    fn write(&self) {
        let line = |(name, address)| format!("{address} {name}.example\n");
        let records = String::from_iter(self.records.iter().map(line));
        let text = format!("127.0.0.1 localhost\n{records}");
        assert!(text.len() <= BYTES, "too many records");
        let padded = format!("{text:\n<BYTES$}");
        let written = self.file.write_all_at(padded.as_bytes(), 0);
        written.expect("a hosts file");
    }
}
