//! Random numbers from the operating system.

/// A nonzero random number.
pub(crate) fn random() -> u64 {
    let number = getrandom::u64().expect("the operating system provides random numbers");
    number.max(1)
}

/// A new HMAC key.
pub(crate) fn random_key() -> bytes::Bytes {
    (0..4).flat_map(|_| random().to_be_bytes()).collect()
}
