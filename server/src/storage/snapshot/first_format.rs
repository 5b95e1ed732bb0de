//! Reads version 0.1.0 snapshots: the [`MAGIC`] line; checkpoint records, each with a 4-byte
//! big-endian length prefix; a zero length; zero padding to a multiple of 512 bytes; the hash.

use std::io::{self, BufReader, Read as _};

use conclave_core::{checkpoint::Verifier, ids::Revision};

use super::{BUFFER_BYTES, Sink, invalid, medium::Medium};

const MAGIC: &[u8] = b"conclave snapshot 1\n";

pub(super) fn is_one(file: &dyn Medium) -> bool {
    let mut first = [0; MAGIC.len()];
    file.read_exact_at(&mut first, 0).is_ok() && first == MAGIC
}

/// Passes all records to the sink, and returns the newest revision.
pub(super) fn read(file: &dyn Medium, sink: Sink<'_>) -> io::Result<Revision> {
    let mut file = BufReader::with_capacity(BUFFER_BYTES, file.starting_at(MAGIC.len() as u64));
    let mut verifier = Verifier::default();
    loop {
        let mut length = [0; 4];
        let mut stored = Vec::new();
        file.read_exact(&mut length)?;
        let length = u32::from_be_bytes(length).into();
        if file.by_ref().take(length).read_to_end(&mut stored)? == 0 {
            return Ok(verifier.finish().map_err(invalid)?.revision);
        }
        if let Some(record) = verifier.decode(&stored).map_err(invalid)? {
            sink(record)?;
        }
    }
}
