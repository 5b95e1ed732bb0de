//! The directory of packs, which hold the bodies of jobs; see [`conclave_core::payloads`].

use std::{
    collections::VecDeque,
    fs, io,
    path::{Path, PathBuf},
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
};

use bytes::Bytes;
use conclave_core::{
    allowance::Allowance,
    disk::{Disk as _, FileDisk},
    payloads::{self, Importer, Missing, Payload, PayloadRef, Store, pack_name, pack_number},
    state::State,
};
use conclave_primitives::{Coordinator, queue::payload};

use super::{PAYLOADS, StorageError, failed, not_locked};

/// How many bytes of payloads are read at once, when all of them are needed: enough for efficient
/// sequential reads, while a backlog of any size takes little memory.
const STEP_BYTES: u64 = 1 << 20;

/// The result of reading the body of every job in a stopped member's directory.
#[derive(Clone, Debug, Default)]
pub struct BodyCheck {
    /// The number of jobs whose bodies are stored on disk.
    pub jobs: u64,
    /// The size of those bodies.
    pub bytes: u64,
    /// The numbers of the jobs whose bodies are missing or corrupt, in order.
    pub missing: Vec<u64>,
}

/// Opens and locks the directory. Creates it if it is missing.
pub(crate) fn open(data_dir: &Path, allowance: Allowance) -> Result<Arc<Store>, StorageError> {
    open_at(data_dir, locate(data_dir)?, allowance)
}

/// The path of the directory. Fails if that is a link to nowhere, which proves no loss of bodies.
fn locate(data_dir: &Path) -> Result<PathBuf, StorageError> {
    let path = data_dir.join(PAYLOADS);
    if let Some(target) = fs::read_link(&path).ok().filter(|_| !path.exists()) {
        let why = format!(
            "it links to {}, which is missing; is that volume mounted?",
            target.display()
        );
        return Err(failed(&path)(io::Error::other(why)));
    }
    Ok(path)
}

/// Opens a store for the packs of a restore or a forced start; see [`staged`].
pub(super) fn open_staged(data_dir: &Path) -> Result<Arc<Store>, StorageError> {
    locate(data_dir)?;
    let path = staged(data_dir);
    super::make_durable(&path).map_err(failed(&path))?;
    open_at(data_dir, path, Allowance::default())
}

/// Where such packs wait until it is committed. That is within the directory of packs, which may
/// be a volume of its own, and then can neither be renamed nor take a rename from outside.
pub(super) fn staged(data_dir: &Path) -> PathBuf {
    data_dir.join(PAYLOADS).join("staged")
}

fn open_at(
    data_dir: &Path,
    path: PathBuf,
    allowance: Allowance,
) -> Result<Arc<Store>, StorageError> {
    let disk = FileDisk::open(&path).map_err(|error| not_locked(data_dir, error))?;
    let reader = disk.shared_reader();
    Store::open(disk, reader, allowance.fresh_payload_bytes()).map_err(failed(&path))
}

/// Opens the directory without changing it. The caller keeps servers out.
pub(super) fn open_to_read(data_dir: &Path) -> Result<Arc<Store>, StorageError> {
    let path = locate(data_dir)?;
    let open = || match FileDisk::open_to_read(&path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => {
            let reader = Arc::new(|_: &str, _| Err(io::ErrorKind::NotFound.into()));
            Ok(Store::open_to_read(&[], reader))
        }
        disk => disk.and_then(|disk| Ok(Store::open_to_read(&disk.list()?, disk.shared_reader()))),
    };
    open().map_err(failed(&path))
}

/// The numbers of the packs in a directory, in order.
pub(super) fn packs(directory: &Path) -> io::Result<Vec<u64>> {
    if !directory.is_dir() {
        return Ok(Vec::new());
    }
    let mut numbers = Vec::new();
    for entry in fs::read_dir(directory)? {
        numbers.extend(entry?.file_name().to_str().and_then(pack_number));
    }
    numbers.sort_unstable();
    Ok(numbers)
}

/// Whether a data directory has any packs.
pub(crate) fn exist(data_dir: &Path) -> bool {
    packs(&data_dir.join(PAYLOADS)).is_ok_and(|packs| !packs.is_empty())
}

/// Gives another data directory the packs of this one. They never change, so the two can share
/// them. Fails if they are on different volumes. May be repeated.
pub(super) fn share(from: &Path, to: &Path) -> io::Result<()> {
    let (from, to) = (from.join(PAYLOADS), to.join(PAYLOADS));
    super::make_durable(&to)?;
    for name in packs(&from)?.into_iter().map(pack_name) {
        let (old, new) = (from.join(&name), to.join(&name));
        match fs::hard_link(&old, &new) {
            Err(error) if error.kind() == io::ErrorKind::CrossesDevices => return Err(error),
            Err(_) if !new.exists() => copy(&old, &new)?,
            _ => {}
        }
    }
    fs::File::open(to)?.sync_all()
}

/// Moves the packs of a directory behind those of a data directory, and removes it. Payloads that
/// these have ahead of the new state do no harm, since job numbers jump at a restore. May be repeated.
pub(super) fn move_in(from: &Path, data_dir: &Path) -> io::Result<()> {
    if !from.is_dir() {
        return Ok(());
    }
    let to = data_dir.join(PAYLOADS);
    super::make_durable(&to)?;
    let newest = packs(&to)?.pop().unwrap_or(0);
    for (old, new) in packs(from)?.into_iter().zip(newest + 1..) {
        let [old, twin, new] =
            [(from, old), (&to, old), (&to, new)].map(|(at, it)| at.join(pack_name(it)));
        // 0.1.4 staged the old packs too, and their volume may have no room for them twice.
        if is_same(&old, &twin) {
            continue;
        }
        match fs::rename(&old, &new) {
            Err(error) if error.kind() == io::ErrorKind::CrossesDevices => {
                copy(&old, &new)?;
                fs::File::open(&to)?.sync_all()?;
                fs::remove_file(old)?;
            }
            renamed => renamed?,
        }
    }
    fs::File::open(to)?.sync_all()?;
    fs::remove_dir_all(from)
}

fn is_same(one: &Path, other: &Path) -> bool {
    let length = |path| fs::metadata(path).map(|it| it.len()).ok();
    length(one) == length(other)
        && matches!((fs::read(one), fs::read(other)), (Ok(a), Ok(b)) if a == b)
}

/// Copies a file, which gets its name only once it is durable.
fn copy(from: &Path, to: &Path) -> io::Result<()> {
    let part = to.with_file_name("copy.part");
    let copied = fs::copy(from, &part).and_then(|_| fs::File::open(&part)?.sync_all());
    copied.inspect_err(|_| drop(fs::remove_file(&part)))?;
    fs::rename(part, to)
}

/// Writes the payloads of a state that only `from` has, because replaying the log created them.
pub(super) fn copy_fresh(
    state: &State<Coordinator>,
    from: &Store,
    to: &mut Importer,
) -> io::Result<()> {
    for wanted in references(state) {
        let found = from.read_fresh(&[wanted]).into_iter().flatten();
        let mut found = found.map(|data| Payload::new(wanted.id, data));
        found.try_for_each(|payload| to.push(payload))?;
    }
    Ok(())
}

fn references(state: &State<Coordinator>) -> Vec<PayloadRef> {
    let all = state.records().scan(b"");
    all.filter_map(|it| payload::of_record(&it)).collect()
}

/// Reads all payloads of a state, and adds their sizes to `read_bytes` meanwhile.
pub(super) fn check(
    state: &State<Coordinator>,
    store: &Store,
    read_bytes: &AtomicU64,
) -> io::Result<BodyCheck> {
    let all = references(state);
    let mut reader = ReadAhead::new(&all, |some: &[PayloadRef]| Ok(store.read(some)));
    let mut check = BodyCheck::default();
    for wanted in &all {
        check.jobs += 1;
        check.bytes += u64::from(wanted.bytes);
        check
            .missing
            .extend(reader.next()?.is_none().then_some(wanted.id));
        read_bytes.fetch_add(wanted.bytes.into(), Ordering::Relaxed);
    }
    Ok(check)
}

/// Yields many payloads one at a time, but reads them in steps.
pub(super) struct ReadAhead<'a, R> {
    unread: &'a [PayloadRef],
    ready: VecDeque<Result<Bytes, Missing>>,
    read: R,
}

impl<'a, R: FnMut(&[PayloadRef]) -> io::Result<Vec<Result<Bytes, Missing>>>> ReadAhead<'a, R> {
    pub(super) fn new(unread: &'a [PayloadRef], read: R) -> Self {
        Self {
            unread,
            ready: VecDeque::new(),
            read,
        }
    }

    /// The contents of the next payload; `None` if it is missing.
    pub(super) fn next(&mut self) -> io::Result<Option<Bytes>> {
        if self.ready.is_empty() {
            self.ready = (self.read)(next_read(&mut self.unread))?.into();
        }
        Ok(self.ready.pop_front().and_then(Result::ok))
    }
}

/// Removes the first payloads from a list: as many as are worth one read, and fit in memory.
pub(crate) fn next_read<'a>(unread: &mut &'a [PayloadRef]) -> &'a [PayloadRef] {
    payloads::take_step(unread, STEP_BYTES, |it| it.bytes.into())
}
