//! Copies of keys and values, which must not keep a request's buffer in memory.
//!
//! `Bytes` allocates its reference count separately, unless it has an owner. Most values are small
//! and get cloned, so an array as their owner halves the allocations.

use bytes::Bytes;
use prost::Message;

/// The largest array. With its reference count, each fills an allocator's size class.
const SMALL_BYTES_MAX: usize = 248;

/// A copy of both parts in a row.
pub(super) fn joined(first: &[u8], second: &[u8]) -> Bytes {
    match first.len() + second.len() {
        0 => Bytes::new(),
        1..=24 => in_array::<24>(first, second),
        25..=40 => in_array::<40>(first, second),
        41..=56 => in_array::<56>(first, second),
        57..=72 => in_array::<72>(first, second),
        73..=88 => in_array::<88>(first, second),
        89..=104 => in_array::<104>(first, second),
        105..=120 => in_array::<120>(first, second),
        121..=152 => in_array::<152>(first, second),
        153..=184 => in_array::<184>(first, second),
        185..=216 => in_array::<216>(first, second),
        217..=SMALL_BYTES_MAX => in_array::<SMALL_BYTES_MAX>(first, second),
        _ => [first, second].concat().into(),
    }
}

/// Copies of a key and its value, each in its own allocation.
pub(super) fn apart(key: &[u8], value: &[u8]) -> (Bytes, Bytes) {
    (joined(key, &[]), joined(value, &[]))
}

/// The same in one allocation, if they are small. The key then keeps the value in memory.
pub(super) fn together(key: &[u8], value: &[u8]) -> (Bytes, Bytes) {
    if key.len() + value.len() > SMALL_BYTES_MAX {
        return apart(key, value);
    }
    let mut both = joined(key, value);
    (both.split_to(key.len()), both)
}

/// Calls a function with the encoding of a message, which takes no allocation if it is small.
pub fn with_encoding<R>(message: &impl Message, then: impl FnOnce(&[u8]) -> R) -> R {
    let mut small = [0; SMALL_BYTES_MAX];
    let mut unused = &mut small[..];
    match message.encode(&mut unused).map(|()| unused.len()) {
        Ok(unused) => then(&small[..SMALL_BYTES_MAX - unused]),
        Err(_) => then(&message.encode_to_vec()),
    }
}

fn in_array<const CAPACITY: usize>(first: &[u8], second: &[u8]) -> Bytes {
    let mut array = [0; CAPACITY];
    let len = first.len() + second.len();
    array[..first.len()].copy_from_slice(first);
    array[first.len()..len].copy_from_slice(second);
    let mut bytes = Bytes::from_owner(array);
    bytes.truncate(len);
    bytes
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn copies_of_any_size_are_exact() {
        let bytes = Vec::from_iter((1..300_u32).map(|it| it as u8));
        for len in 1..bytes.len() {
            for key_len in [1, len / 2, len] {
                let (key, value) = bytes[..len].split_at(key_len);
                let copies = together(key, value);
                assert_eq!((&copies.0[..], &copies.1[..]), (key, value));
            }
        }
    }
}
