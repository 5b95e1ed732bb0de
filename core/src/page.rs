//! One page of a list that omits entries, read with bounded work.

use crate::limits;

/// The entries of a page, and where the list continues.
#[derive(Debug)]
pub struct Page<T> {
    /// The entries to show. There may be none although the list continues.
    pub shown: Vec<T>,
    /// The last entry that was examined, if the list continues after it. It may be a hidden one, so
    /// it must not reach the client.
    pub next: Option<T>,
    /// How many entries were examined and omitted.
    pub skipped: usize,
}

impl<T: Copy> Page<T> {
    /// Reads up to `limit` entries that pass `is_shown`, and examines at most
    /// [`limits::LIST_NAMES_MAX`].
    pub fn read(
        entries: impl Iterator<Item = T>,
        limit: usize,
        is_shown: impl Fn(T) -> bool,
    ) -> Self {
        let mut page = Self {
            shown: Vec::new(),
            next: None,
            skipped: 0,
        };
        let mut last = None;
        for (examined, entry) in entries.enumerate() {
            let is_shown = is_shown(entry);
            if examined == limits::LIST_NAMES_MAX || is_shown && page.shown.len() == limit {
                page.next = last;
                break;
            }
            match is_shown {
                true => page.shown.push(entry),
                false => page.skipped += 1,
            }
            last = Some(entry);
        }
        page
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_endless_run_of_hidden_entries_ends_the_page() {
        let page = Page::read(1_usize.., 10, |entry| entry == 3);
        assert_eq!(page.shown, [3]);
        assert_eq!(page.next, Some(limits::LIST_NAMES_MAX));
        assert_eq!(page.skipped, limits::LIST_NAMES_MAX - 1);
    }

    #[test]
    fn a_full_page_continues_only_if_another_entry_is_shown() {
        assert_eq!(Page::read(1..9, 2, |entry| entry % 3 == 0).next, None);
        assert_eq!(Page::read(1..10, 2, |entry| entry % 3 == 0).next, Some(8));
    }
}
