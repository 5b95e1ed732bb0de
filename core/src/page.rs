//! Pagination of filtered lists, with bounded work per page.

use crate::limits;

/// A page's entries and the cursor for the next page.
#[derive(Debug)]
pub struct Page<T> {
    /// The visible entries. May be empty even if the list continues.
    pub shown: Vec<T>,
    /// The last entry examined, if the list continues. It may be hidden: never send it to a client.
    pub next: Option<T>,
    /// The number of entries examined and omitted.
    pub skipped: usize,
}

impl<T: Copy> Page<T> {
    /// Reads up to `limit` entries that pass `is_shown`, of at most [`limits::LIST_NAMES_MAX`].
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
            if is_shown {
                page.shown.push(entry);
            } else {
                page.skipped += 1;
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
