//! A machine's root disk, and the volume that is mounted on it.
//!
//! A server knows only the path of its data directory. If the volume is not mounted, that path leads
//! to the root disk, where the server finds nothing. Both are directories of the host:
//!
//! | on the machine  | while mounted    | otherwise       |
//! |-----------------|------------------|-----------------|
//! | `state/default` | `volume/default` | `state/default` |
//!
//! An *image* is a copy of a data directory. Loading it reverts a machine, or makes another a clone.

use std::{
    fs, io,
    path::{Path, PathBuf},
};

use super::namespaces::{Namespaces, text};

const DATA_DIR: &str = "default";

/// The disks of one machine. At first, the volume is mounted and empty.
#[derive(Debug)]
pub struct Disks {
    namespaces: Namespaces,
    mount_point: PathBuf,
    volume: PathBuf,
    is_mounted: bool,
}

impl Disks {
    pub(super) fn create(namespaces: Namespaces, home: &Path) -> io::Result<Self> {
        let mut disks = Self {
            namespaces,
            mount_point: home.join("state"),
            volume: home.join("volume"),
            is_mounted: false,
        };
        fs::create_dir(&disks.mount_point)?;
        fs::create_dir(&disks.volume)?;
        disks.mount();
        Ok(disks)
    }

    /// The path of the data directory on the machine.
    pub fn data_dir(&self) -> PathBuf {
        self.mount_point.join(DATA_DIR)
    }

    /// Mounts the volume, which hides what the root disk has there.
    pub fn mount(&mut self) {
        assert!(!self.is_mounted, "the volume is mounted already");
        let (volume, mount_point) = (text(&self.volume), text(&self.mount_point));
        self.run(&["mount", "--bind", volume, mount_point]);
        self.is_mounted = true;
    }

    /// Unmounts the volume. Files that are open stay so.
    pub fn unmount(&mut self) {
        self.run(&["umount", "--lazy", text(&self.mount_point)]);
        self.is_mounted = false;
    }

    /// Whether the data directory that the machine sees belongs to a member.
    pub fn has_member(&self) -> bool {
        let disk = if self.is_mounted {
            &self.volume
        } else {
            &self.mount_point
        };
        disk.join(DATA_DIR).join("members.json").exists()
    }

    /// Copies the data directory of a stopped server to `image`, which it replaces.
    pub fn save_image(&self, image: &Path) {
        self.run(&["rm", "-rf", text(image)]);
        self.run(&["cp", "-a", text(&self.data_dir()), text(image)]);
    }

    /// Replaces the data directory of a stopped server with a copy of `image`.
    pub fn load_image(&self, image: &Path) {
        self.move_data_away();
        self.run(&["cp", "-a", text(image), text(&self.data_dir())]);
    }

    /// Moves the data directories off both disks, to `moved-N` in the machine's directory.
    pub fn move_data_away(&self) {
        let on_both = [&self.mount_point, &self.volume].map(|it| it.join(DATA_DIR));
        for directory in on_both.iter().filter(|it| it.exists()) {
            let mut targets = (0..u32::MAX).map(|it| format!("moved-{it}"));
            let unused = |name| Some(self.volume.with_file_name(name)).filter(|it| !it.exists());
            let target = targets.find_map(unused).expect("an unused name");
            fs::rename(directory, target).expect("a data directory moves");
        }
    }

    fn run(&self, line: &[&str]) {
        self.namespaces.run(line).expect("a change of a disk");
    }
}
