//! Reads a database page by page, trusting no size or page number in it.
//!
//! Pages have no checksums, but bbolt's layout is canonical: keys are sorted, elements are packed,
//! and a branch holds the first key of each child. Anything else is corruption.

use std::{
    collections::{BTreeMap, HashSet},
    io,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
};

use bytes::Buf as _;

use super::{BRANCH, ELEMENT_BYTES, HEADER_BYTES, LEAF, MAGIC, META_BYTES, VERSION, checksum};
use crate::storage::snapshot::{invalid, medium::Medium};

/// The page size depends on the writer's operating system.
const PAGE_SIZES: [u64; 7] = [
    1 << 10,
    2 << 10,
    4 << 10,
    8 << 10,
    16 << 10,
    32 << 10,
    64 << 10,
];

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Order {
    Ascending,
    Descending,
}

impl Order {
    /// Keys are never empty, so an empty `previous` means none.
    fn follows(self, previous: &[u8], key: &[u8]) -> bool {
        match self {
            Self::Ascending => previous < key,
            Self::Descending => !key.is_empty() && (previous.is_empty() || previous > key),
        }
    }
}

/// What a page element points to.
enum Content<'a> {
    Value(&'a [u8]),
    Child(u64),
}

#[derive(Debug)]
pub(crate) struct Reader<'a> {
    file: &'a dyn Medium,
    meta: Meta,
    /// If false, the missing meta page may have named a newer transaction.
    pub(crate) has_both_metas: bool,
    /// Counts the pages read, in bytes.
    pub(crate) read_bytes: Arc<AtomicU64>,
    buckets: BTreeMap<Vec<u8>, Vec<u8>>,
    root_pages: Visited,
}

/// The IDs of the pages read so far. No page may be referenced twice.
type Visited = HashSet<u64>;

#[derive(Debug)]
struct Meta {
    page_bytes: u64,
    root: u64,
    pages: u64,
    transaction: u64,
}

impl<'a> Reader<'a> {
    /// The size of the pages in use, according to the start of a file.
    pub(crate) fn announced_bytes(file: &dyn Medium) -> io::Result<u64> {
        let (meta, _) = newest_meta(file)?;
        Ok(meta.pages.saturating_mul(meta.page_bytes))
    }

    pub(crate) fn open(file: &'a dyn Medium) -> io::Result<Self> {
        let (meta, has_both_metas) = newest_meta(file)?;
        if meta.pages > file.size()? / meta.page_bytes {
            return Err(invalid("it is truncated"));
        }
        let mut buckets = BTreeMap::new();
        let mut root_pages = Visited::new();
        let reader = Self {
            file,
            meta,
            has_both_metas,
            read_bytes: Arc::default(),
            buckets: BTreeMap::new(),
            root_pages: Visited::new(),
        };
        reader.walk(
            reader.page(reader.meta.root, &mut root_pages)?,
            &mut root_pages,
            Order::Ascending,
            |name, it| {
                buckets.insert(name.to_vec(), it.to_vec());
                Ok(())
            },
        )?;
        Ok(Self {
            buckets,
            root_pages,
            ..reader
        })
    }

    pub(crate) fn has(&self, bucket: &str) -> bool {
        self.buckets.contains_key(bucket.as_bytes())
    }

    /// Calls `take` with each key and value in a bucket. A missing bucket counts as empty.
    pub(crate) fn each(
        &self,
        bucket: &str,
        order: Order,
        take: impl FnMut(&[u8], &[u8]) -> io::Result<()>,
    ) -> io::Result<()> {
        let Some(bucket) = self.buckets.get(bucket.as_bytes()) else {
            return Ok(());
        };
        let mut visited = Visited::new();
        self.walk(self.root(bucket, &mut visited)?, &mut visited, order, take)
    }

    /// The first result of `pick`, going backwards through a bucket. Reads no further.
    pub(crate) fn find_last<T>(
        &self,
        bucket: &str,
        pick: impl Fn(&[u8], &[u8]) -> Option<T>,
    ) -> io::Result<Option<T>> {
        let mut found = None;
        // Return an error once something is found, since only an error ends the walk.
        let walked = self.each(bucket, Order::Descending, |key, value| {
            found = pick(key, value);
            match found {
                Some(_) => Err(io::ErrorKind::Interrupted.into()),
                None => Ok(()),
            }
        });
        match found {
            Some(_) => Ok(found),
            None => walked.map(|()| None),
        }
    }

    /// Reads all buckets, and counts the pages that none of them uses.
    pub(crate) fn unused_pages(&self) -> io::Result<u64> {
        let mut visited = self.root_pages.clone();
        for bucket in self.buckets.values() {
            self.walk(
                self.root(bucket, &mut visited)?,
                &mut visited,
                Order::Ascending,
                |_, _| Ok(()),
            )?;
        }
        visited.extend([0, 1]);
        Ok(self.meta.pages.saturating_sub(visited.len() as u64))
    }

    fn root(&self, bucket: &[u8], visited: &mut Visited) -> io::Result<Vec<u8>> {
        let (mut header, inline) = bucket.split_at_checked(16).ok_or_else(corrupt)?;
        match header.get_u64_le() {
            0 => Ok(inline.to_vec()),
            root if inline.is_empty() => self.page(root, visited),
            _ => Err(corrupt()),
        }
    }

    /// The value of a key in a small bucket.
    pub(crate) fn get(&self, bucket: &str, wanted: &str) -> io::Result<Option<Vec<u8>>> {
        let mut found = None;
        self.each(bucket, Order::Ascending, |key, value| {
            if key == wanted.as_bytes() {
                found = Some(value.to_vec());
            }
            Ok(())
        })?;
        Ok(found)
    }

    fn walk(
        &self,
        mut page: Vec<u8>,
        visited: &mut Visited,
        order: Order,
        mut take: impl FnMut(&[u8], &[u8]) -> io::Result<()>,
    ) -> io::Result<()> {
        // A stack of the pages to visit.
        let mut pending = Vec::new();
        let mut previous = Vec::new();
        let mut first_key: Option<Vec<u8>> = None;
        loop {
            let mut elements = elements(&page)?;
            if first_key.is_some_and(|first| elements.first().is_none_or(|it| it.0 != first)) {
                return Err(corrupt());
            }
            if order == Order::Descending {
                elements.reverse();
            }
            let before = pending.len();
            for (key, content) in elements {
                match content {
                    Content::Child(id) => pending.push((id, key.to_vec())),
                    Content::Value(value) if order.follows(&previous, key) => {
                        key.clone_into(&mut previous);
                        take(key, value)?;
                    }
                    Content::Value(_) => return Err(corrupt()),
                }
            }
            pending[before..].reverse();
            let Some((id, key)) = pending.pop() else {
                return Ok(());
            };
            (page, first_key) = (self.page(id, visited)?, Some(key));
        }
    }

    /// Reads a page, including its overflow pages.
    fn page(&self, id: u64, visited: &mut Visited) -> io::Result<Vec<u8>> {
        let Meta {
            page_bytes, pages, ..
        } = self.meta;
        if id >= pages {
            return Err(corrupt());
        }
        let mut page = vec![0; page_bytes as usize];
        self.file.read_exact_at(&mut page, id * page_bytes)?;
        let further = u64::from((&page[12..]).get_u32_le());
        if (&page[..]).get_u64_le() != id
            || id + further >= pages
            || !(id..=id + further).all(|id| visited.insert(id))
        {
            return Err(corrupt());
        }
        page.resize(((1 + further) * page_bytes) as usize, 0);
        let rest = &mut page[page_bytes as usize..];
        self.file.read_exact_at(rest, (id + 1) * page_bytes)?;
        self.read_bytes
            .fetch_add(page.len() as u64, Ordering::Relaxed);
        Ok(page)
    }
}

/// Also returns whether both meta pages are valid.
fn newest_meta(file: &dyn Medium) -> io::Result<(Meta, bool)> {
    let metas = [0]
        .into_iter()
        .chain(PAGE_SIZES)
        .filter_map(|at| meta(file, at));
    let has_both = metas.clone().count() == 2;
    let meta = metas.max_by_key(|meta| meta.transaction);
    let meta = meta.ok_or_else(|| invalid("it is not a Conclave or etcd snapshot"))?;
    Ok((meta, has_both))
}

/// Parses the meta page at this offset, if it is intact and one of the first two pages.
fn meta(file: &dyn Medium, at: u64) -> Option<Meta> {
    let mut bytes = [0; META_BYTES + 8];
    file.read_exact_at(&mut bytes, at + HEADER_BYTES as u64)
        .ok()?;
    let mut fields = &bytes[..];
    let [magic, version, page_bytes, _] = [(); 4].map(|()| fields.get_u32_le());
    let [root, _, _, pages, transaction, sum] = [(); 6].map(|()| fields.get_u64_le());
    let page_bytes = u64::from(page_bytes);
    let is_meta = (magic, version, sum) == (MAGIC, VERSION, checksum(&bytes[..META_BYTES]))
        && PAGE_SIZES.contains(&page_bytes)
        && [0, page_bytes].contains(&at);
    is_meta.then_some(Meta {
        page_bytes,
        root,
        pages,
        transaction,
    })
}

/// The elements of a leaf or a branch.
fn elements(page: &[u8]) -> io::Result<Vec<(&[u8], Content<'_>)>> {
    let mut header = part(page, 8, 4)?;
    let kind = header.get_u16_le();
    let count = usize::from(header.get_u16_le());
    let mut end = HEADER_BYTES + count * ELEMENT_BYTES;
    let mut elements = Vec::with_capacity(count);
    for at in (HEADER_BYTES..end).step_by(ELEMENT_BYTES) {
        let mut fields = part(page, at, ELEMENT_BYTES)?;
        let (offset, key, value) = match (kind, [(); 4].map(|()| fields.get_u32_le() as usize)) {
            (LEAF, [_, offset, key, value]) => (offset, key, value),
            (BRANCH, [offset, key, ..]) => (offset, key, 0),
            _ => return Err(corrupt()),
        };
        if at + offset != end {
            return Err(corrupt());
        }
        let content = match kind {
            LEAF => Content::Value(part(page, end + key, value)?),
            _ => Content::Child(part(page, at + 8, 8)?.get_u64_le()),
        };
        elements.push((part(page, end, key)?, content));
        end += key + value;
    }
    // Zeros follow the last element, unless the count or the last size is too small.
    let is_complete = page
        .iter()
        .skip(end)
        .take(ELEMENT_BYTES)
        .all(|byte| *byte == 0);
    if is_complete && (count > 0 || kind == LEAF) {
        Ok(elements)
    } else {
        Err(corrupt())
    }
}

fn part(page: &[u8], at: usize, bytes: usize) -> io::Result<&[u8]> {
    page.get(at..at + bytes).ok_or_else(corrupt)
}

fn corrupt() -> io::Error {
    invalid("a page is corrupt")
}
