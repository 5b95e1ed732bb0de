//! Progress grows only as far as one consumer of space may, and is dropped only if space is short.

use super::{Verdict, broken};

const NAME: &str = "progress_space";

/// More than the largest value takes with its record.
const VALUE_BYTES_MAX: u64 = 2 << 10;

/// The use of space after a report that had only progress.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Usage {
    pub(crate) projected_bytes: u64,
    /// The projected size at which progress stops.
    pub(crate) mark_bytes: u64,
    /// The number of saved values, and their total length.
    pub(crate) values: u64,
    pub(crate) value_bytes: u64,
}

impl Usage {
    fn room(self) -> u64 {
        self.mark_bytes.saturating_sub(self.projected_bytes)
    }
}

/// The report has made the saved values longer.
pub(crate) fn grew(usage: Usage) -> Verdict {
    let room = u128::from(usage.room());
    let threshold = room.max(64 * room * room / u128::from(usage.mark_bytes.max(1)));
    if u128::from(usage.value_bytes) <= threshold {
        Ok(())
    } else {
        broken(NAME, format!("progress grew too far: {usage:?}"))
    }
}

/// One of the report's values was dropped. A consumer may always be as large as the room.
pub(crate) fn dropped(usage: Usage) -> Verdict {
    // The dropped value would have added to the progress, and also have taken from the room.
    if (usage.values + 2) * VALUE_BYTES_MAX > usage.room() {
        Ok(())
    } else {
        broken(NAME, format!("progress was dropped needlessly: {usage:?}"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn finds_growth_without_room_and_a_drop_with_room() {
        let with_room = |room: u64| Usage {
            projected_bytes: 64_000 - room,
            mark_bytes: 64_000,
            values: 4,
            value_bytes: 4_000,
        };
        assert!(grew(with_room(2_000)).is_ok() && grew(with_room(1_999)).is_err());
        assert!(dropped(with_room(2_000)).is_ok() && dropped(with_room(20_000)).is_err());
    }
}
