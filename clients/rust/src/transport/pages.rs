//! Paginated lists.

use crate::error::Error;

/// Reads all pages, starting after the default key. `page` returns the items after a key and
/// whether there are more; `key` extracts an item's key.
pub(crate) async fn all<T, K, P>(
    key: impl Fn(&T) -> K,
    page: impl Fn(K) -> P,
) -> Result<Vec<T>, Error>
where
    K: Default,
    P: Future<Output = Result<(Vec<T>, bool), Error>>,
{
    let mut all = Vec::new();
    loop {
        let after = all.last().map(&key).unwrap_or_default();
        let (items, more) = page(after).await?;
        let is_empty = items.is_empty();
        all.extend(items);
        if !more || is_empty {
            return Ok(all);
        }
    }
}
