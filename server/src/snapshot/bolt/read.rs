//! Reads a database page by page. No size or page number in it is trusted.

use std::{collections::BTreeMap, fs::File, io, os::unix::fs::FileExt as _};

use bytes::Buf as _;

use super::{BRANCH, ELEMENT_BYTES, HEADER_BYTES, LEAF, MAGIC, META_BYTES, VERSION, checksum};
use crate::snapshot::invalid;

/// The page size is that of the writer's operating system.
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

#[derive(Debug)]
pub(crate) struct Reader<'a> {
    file: &'a File,
    meta: Meta,
    buckets: BTreeMap<Vec<u8>, Vec<u8>>,
}

#[derive(Debug)]
struct Meta {
    page_bytes: u64,
    root: u64,
    pages: u64,
    transaction: u64,
}

impl<'a> Reader<'a> {
    pub(crate) fn open(file: &'a File) -> io::Result<Self> {
        let metas = [0]
            .into_iter()
            .chain(PAGE_SIZES)
            .filter_map(|at| meta(file, at));
        let meta = metas.max_by_key(|meta| meta.transaction);
        let meta = meta.ok_or_else(|| invalid("it is no snapshot of Conclave or etcd"))?;
        if meta.pages > file.metadata()?.len() / meta.page_bytes {
            return Err(invalid("it is cut off"));
        }
        let mut buckets = BTreeMap::new();
        let reader = Self {
            file,
            meta,
            buckets: BTreeMap::new(),
        };
        reader.walk(
            reader.page(reader.meta.root)?,
            Order::Ascending,
            |name, it| {
                buckets.insert(name.to_vec(), it.to_vec());
                Ok(())
            },
        )?;
        Ok(Self { buckets, ..reader })
    }

    pub(crate) fn has(&self, bucket: &str) -> bool {
        self.buckets.contains_key(bucket.as_bytes())
    }

    /// Passes each key of a bucket to `take`, with its value. A missing bucket is an empty one.
    pub(crate) fn each(
        &self,
        bucket: &str,
        order: Order,
        take: impl FnMut(&[u8], &[u8]) -> io::Result<()>,
    ) -> io::Result<()> {
        let Some(bucket) = self.buckets.get(bucket.as_bytes()) else {
            return Ok(());
        };
        let (mut header, inline) = bucket.split_at_checked(16).ok_or_else(damaged)?;
        let root = match header.get_u64_le() {
            0 => inline.to_vec(),
            root => self.page(root)?,
        };
        self.walk(root, order, take)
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
        order: Order,
        mut take: impl FnMut(&[u8], &[u8]) -> io::Result<()>,
    ) -> io::Result<()> {
        // The next one last.
        let mut pending = Vec::new();
        // A tree with more bytes than the file has a cycle.
        let mut left = self.meta.pages * self.meta.page_bytes;
        loop {
            let mut header = part(&page, 8, 4)?;
            let (kind, count) = (header.get_u16_le(), usize::from(header.get_u16_le()));
            let elements = (0..count).map(|n| match order {
                Order::Ascending => HEADER_BYTES + n * ELEMENT_BYTES,
                Order::Descending => HEADER_BYTES + (count - 1 - n) * ELEMENT_BYTES,
            });
            match kind {
                LEAF => {
                    for at in elements {
                        let (key, value) = pair(&page, at)?;
                        take(key, value)?;
                    }
                }
                BRANCH => {
                    for at in elements.rev() {
                        pending.push(part(&page, at + 8, 8)?.get_u64_le());
                    }
                }
                _ => return Err(damaged()),
            }
            let Some(next) = pending.pop() else {
                return Ok(());
            };
            page = self.page(next)?;
            left = left.checked_sub(page.len() as u64).ok_or_else(damaged)?;
        }
    }

    /// A page, with those that belong to it.
    fn page(&self, id: u64) -> io::Result<Vec<u8>> {
        let Meta {
            page_bytes, pages, ..
        } = self.meta;
        if id >= pages {
            return Err(damaged());
        }
        let mut page = vec![0; page_bytes as usize];
        self.file.read_exact_at(&mut page, id * page_bytes)?;
        let further = u64::from((&page[12..]).get_u32_le());
        if (&page[..]).get_u64_le() != id || id + further >= pages {
            return Err(damaged());
        }
        page.resize(((1 + further) * page_bytes) as usize, 0);
        let rest = &mut page[page_bytes as usize..];
        self.file.read_exact_at(rest, (id + 1) * page_bytes)?;
        Ok(page)
    }
}

/// The meta in the page at this offset, if that is one of the first two and whole.
fn meta(file: &File, at: u64) -> Option<Meta> {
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

/// The key and the value of the leaf element at this offset.
fn pair(page: &[u8], at: usize) -> io::Result<(&[u8], &[u8])> {
    let mut element = part(page, at, ELEMENT_BYTES)?;
    let [_, offset, key, value] = [(); 4].map(|()| element.get_u32_le() as usize);
    Ok(part(page, at + offset, key + value)?.split_at(key))
}

fn part(page: &[u8], at: usize, bytes: usize) -> io::Result<&[u8]> {
    page.get(at..at + bytes).ok_or_else(damaged)
}

fn damaged() -> io::Error {
    invalid("a page of it is damaged")
}
