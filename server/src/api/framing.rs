//! The prefix of a gRPC message: whether it is compressed, and its length.

pub(crate) const PREFIX_BYTES: usize = 5;

/// Encodes a prefix. `len` must fit in 32 bits.
pub(crate) fn prefix(is_compressed: bool, len: usize) -> [u8; PREFIX_BYTES] {
    let [a, b, c, d] = u32::try_from(len).unwrap_or(u32::MAX).to_be_bytes();
    [u8::from(is_compressed), a, b, c, d]
}

/// Decodes the prefix at the start of `bytes`, if it is complete.
pub(crate) fn parse(bytes: &[u8]) -> Option<(bool, usize)> {
    let [flag, len @ ..] = *bytes.first_chunk::<PREFIX_BYTES>()?;
    Some((flag != 0, u32::from_be_bytes(len) as usize))
}
