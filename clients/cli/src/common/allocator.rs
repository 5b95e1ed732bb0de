//! Makes the memory allocator return what it no longer needs to the system.

use std::{hint::black_box, thread, time::Duration};

/// mimalloc returns memory that has been free for this long.
const PURGE_DELAY: Duration = Duration::from_secs(1);

/// Keeps returning free memory, so that an idle server shrinks after its data is deleted.
///
/// mimalloc does so only after many allocations, or when a thread that has allocated ends. The
/// latter is the only trigger that needs no unsafe code.
pub(crate) fn purge_in_background() {
    // Without these threads, memory is merely returned later.
    let purge_forever = || {
        loop {
            thread::sleep(PURGE_DELAY);
            let purge = thread::Builder::new().spawn(|| drop(black_box(Box::new(0))));
            drop(purge.map(thread::JoinHandle::join));
        }
    };
    let thread = thread::Builder::new().name("conclave-purge".to_owned());
    drop(thread.spawn(purge_forever));
}
