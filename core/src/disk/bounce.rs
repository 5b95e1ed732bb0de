//! The buffers through which all direct I/O passes.
//!
//! A disk gets a direct request as a list of physically contiguous pieces, and a virtual disk may
//! handle each separately. A megabyte of the heap has up to 256 pieces, but a huge page is one.

use std::{io, sync::Mutex};

use memmap2::MmapMut;

/// The size of a buffer, which is that of a huge page.
pub(super) const BYTES: usize = 2 << 20;

/// Separate, so that slow readers cannot take the buffers that the log and the packs write with.
pub(super) static WRITES: Pool = Pool::new();
pub(super) static READS: Pool = Pool::new();

/// Two buffers, each mapped when it is first needed. Further borrowers get temporary small pages.
pub(super) struct Pool([Mutex<Option<MmapMut>>; 2]);

impl Pool {
    const fn new() -> Self {
        Self([const { Mutex::new(None) }; 2])
    }

    /// Lends a page-aligned buffer of [`BYTES`] bytes with arbitrary contents. Never waits for
    /// another borrower, whose disk may hang.
    pub(super) fn with<T>(&self, work: impl FnOnce(&mut [u8]) -> io::Result<T>) -> io::Result<T> {
        let Some(mut kept) = self.0.iter().find_map(|it| it.try_lock().ok()) else {
            return work(&mut MmapMut::map_anon(BYTES)?);
        };
        let map = kept.take().map_or_else(map_huge, Ok)?;
        let start = map.as_ptr().align_offset(BYTES);
        work(&mut kept.insert(map)[start..start + BYTES])
    }
}

/// Twice the size, so that it contains an aligned buffer. The rest is never touched.
fn map_huge() -> io::Result<MmapMut> {
    let map = MmapMut::map_anon(2 * BYTES)?;
    // Without huge pages, large requests are merely slower.
    #[cfg(target_os = "linux")]
    map.advise(memmap2::Advice::HugePage).ok();
    Ok(map)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn borrow_nested(depth: u8) -> io::Result<()> {
        READS.with(|buffer| {
            assert_eq!((buffer.len(), buffer.as_ptr().addr() % 4_096), (BYTES, 0));
            buffer[BYTES - 1] = depth;
            depth.checked_sub(1).map_or(Ok(()), borrow_nested)?;
            assert_eq!(buffer[BYTES - 1], depth);
            Ok(())
        })
    }

    #[test]
    fn any_number_of_borrowers_get_an_aligned_buffer_each() {
        borrow_nested(5).unwrap();
    }
}
