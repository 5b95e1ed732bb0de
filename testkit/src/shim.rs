//! Builds and controls the preloaded C library that injects disk and clock faults into a server.

use std::{
    collections::BTreeSet,
    fs::{self, File},
    io,
    os::unix::fs::FileExt as _,
    path::{Path, PathBuf},
    process::Command,
    time::Duration,
};

use rustix::time::{ClockId, clock_gettime};

const SOURCE: &str = include_str!("shim.c");
/// The size of the control file, which holds `struct control`.
const CONTROL_BYTES: u64 = 4096;

/// The fields of `struct control` in `shim.c`, eight bytes each.
#[derive(Clone, Copy, Debug)]
enum Field {
    Version,
    Anchor,
    Ahead,
    Rate,
    WallAhead,
    SyncMode,
    SyncDelay,
    DiskIsFull,
}

/// The library's counters, which follow those fields.
#[derive(Clone, Copy, Debug)]
#[expect(missing_docs, reason = "`shim.c` describes them")]
pub enum Counter {
    SlowSyncs = 8,
    FailedSyncs,
    RejectedWrites,
    DriftedReads,
    ShiftedWallReads,
}

const SYNC_AS_USUAL: i64 = 0;
const SYNC_SLOW: i64 = 1;
const SYNC_FAILS: i64 = 2;

/// Compiles the library.
pub fn compile(directory: &Path) -> Result<PathBuf, String> {
    let source = directory.join("shim.c");
    let library = directory.join("shim.so");
    fs::write(&source, SOURCE).map_err(|error| format!("{}: {error}", source.display()))?;
    let status = Command::new("cc")
        .args(["-shared", "-fPIC", "-O1", "-Wall", "-Werror", "-o"])
        .args([&library, &source])
        .status()
        .map_err(|error| format!("cannot run the C compiler `cc`: {error}"))?;
    if status.success() {
        Ok(library)
    } else {
        Err(format!("failed to compile {}", source.display()))
    }
}

/// Controls the library of one server.
#[derive(Debug)]
pub struct Shim {
    library: PathBuf,
    path: PathBuf,
    control: File,
    boot: BootClock,
}

/// The offset of the server's boot clock from true time: `ahead_ns` at `anchor_ns`, growing at
/// `rate_ppm` since then.
#[derive(Clone, Copy, Debug, Default)]
struct BootClock {
    anchor_ns: i64,
    ahead_ns: i64,
    rate_ppm: i64,
}

impl BootClock {
    /// Changes the rate at `now_ns`, without a step.
    fn at_rate(self, now_ns: i64, rate_ppm: i64) -> Self {
        let gained = (now_ns - self.anchor_ns) / 1_000_000 * self.rate_ppm;
        Self {
            anchor_ns: now_ns,
            ahead_ns: self.ahead_ns + gained,
            rate_ppm,
        }
    }
}

impl Shim {
    /// Creates the control file for one server.
    pub fn new(library: &Path, path: PathBuf) -> io::Result<Self> {
        let control = File::options()
            .create(true)
            .truncate(true)
            .read(true)
            .write(true)
            .open(&path)?;
        control.set_len(CONTROL_BYTES)?;
        fs::write(path.with_extension("journal"), "")?;
        let boot = BootClock::default().at_rate(boot_ns(), 0);
        Ok(Self {
            library: library.to_owned(),
            path,
            control,
            boot,
        })
    }

    /// Preloads the library into a server.
    pub fn preload(&self, command: &mut Command) {
        command
            .env("LD_PRELOAD", &self.library)
            .env("SHIM_CONTROL", &self.path)
            .env("SHIM_JOURNAL", self.journal());
    }

    fn journal(&self) -> PathBuf {
        self.path.with_extension("journal")
    }

    /// Deletes the packs of a stopped server that might not have survived a power cut.
    pub fn lose_unsynced_packs(&self) -> io::Result<()> {
        for path in unsynced(&fs::read_to_string(self.journal())?) {
            match fs::remove_file(path) {
                Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
                _ => {}
            }
        }
        fs::write(self.journal(), "")
    }

    /// Delays every later sync by `delay`.
    pub fn slow_syncs(&self, delay: Duration) -> io::Result<()> {
        self.write(Field::SyncDelay, delay.as_millis() as i64)?;
        self.write(Field::SyncMode, SYNC_SLOW)
    }

    /// Makes every later sync fail.
    pub fn fail_syncs(&self) -> io::Result<()> {
        self.write(Field::SyncMode, SYNC_FAILS)
    }

    /// Simulates a full disk.
    pub fn fill_disk(&self) -> io::Result<()> {
        self.write(Field::DiskIsFull, 1)
    }

    /// Ends all disk faults.
    pub fn heal_disk(&self) -> io::Result<()> {
        self.write(Field::SyncMode, SYNC_AS_USUAL)?;
        self.write(Field::DiskIsFull, 0)
    }

    /// Sets the offset of the wall clock.
    pub fn shift_wall_clock(&self, ahead_ms: i64) -> io::Result<()> {
        self.write(Field::WallAhead, ahead_ms * 1_000_000)
    }

    /// Sets the drift of the boot clock.
    pub fn drift(&mut self, rate_ppm: i64) -> io::Result<()> {
        self.boot = self.boot.at_rate(boot_ns(), rate_ppm);
        let version = self.read(Field::Version as u64)?;
        self.write(Field::Version, version + 1)?;
        self.write(Field::Anchor, self.boot.anchor_ns)?;
        self.write(Field::Ahead, self.boot.ahead_ns)?;
        self.write(Field::Rate, self.boot.rate_ppm)?;
        self.write(Field::Version, version + 2)
    }

    /// Reads one of the library's counters.
    pub fn count(&self, counter: Counter) -> io::Result<i64> {
        self.read(counter as u64)
    }

    fn write(&self, field: Field, value: i64) -> io::Result<()> {
        self.control
            .write_all_at(&value.to_ne_bytes(), 8 * field as u64)
    }

    fn read(&self, place: u64) -> io::Result<i64> {
        let mut bytes = [0; 8];
        self.control.read_exact_at(&mut bytes, 8 * place)?;
        Ok(i64::from_ne_bytes(bytes))
    }
}

/// The files in a journal whose last write was not followed by syncs of them and their directory.
fn unsynced(journal: &str) -> BTreeSet<&Path> {
    let (mut contents, mut names) = (BTreeSet::new(), BTreeSet::new());
    for (call, path) in journal.lines().filter_map(|line| line.split_once(' ')) {
        let path = Path::new(path);
        if call == "write" {
            contents.insert(path);
            names.insert(path);
        } else {
            contents.remove(path);
            names.retain(|name| name.parent() != Some(path));
        }
    }
    &contents | &names
}

fn boot_ns() -> i64 {
    let time = clock_gettime(ClockId::Boottime);
    time.tv_sec * 1_000_000_000 + time.tv_nsec
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_file_is_safe_only_once_it_and_its_directory_are_synced() {
        let is_safe = |journal| unsynced(journal).is_empty();
        assert!(is_safe("write /d/a\nsync /d/a\nsync /d\n"));
        assert!(!is_safe("write /d/a\nsync /d/a\n"));
        assert!(!is_safe("write /d/a\nsync /d/a\nwrite /d/a\nsync /d\n"));
    }

    #[test]
    fn changing_the_rate_of_a_clock_does_not_make_it_jump() {
        let clock = BootClock::default().at_rate(1_000_000_000, 0);
        let fast = clock.at_rate(2_000_000_000, 50_000);
        assert_eq!(fast.ahead_ns, 0);
        let slow = fast.at_rate(3_000_000_000, -50_000);
        assert_eq!(slow.ahead_ns, 50_000_000);
        assert_eq!(slow.at_rate(4_000_000_000, 0).ahead_ns, 0);
    }
}
