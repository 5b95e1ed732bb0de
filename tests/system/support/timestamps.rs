//! The layout of a timestamp.

/// The number of bits below a timestamp's wall-clock part.
pub const COUNTER_BITS: u32 = 18;

/// How much timestamps grow in an hour.
pub const HOUR: u64 = 3_600_000 << COUNTER_BITS;
