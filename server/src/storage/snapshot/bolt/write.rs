//! Writes a database sequentially. The first page refers to the last, so all pages are laid out in
//! advance, using only the sizes of the values.

use std::{collections::BTreeMap, io, mem};

use bytes::BufMut as _;

use super::{BRANCH, ELEMENT_BYTES, HEADER_BYTES, LEAF, MAGIC, META, VERSION, checksum};

const PAGE_BYTES: usize = 4 << 10;
/// Multi-page leaves waste less space in their last page.
const LEAF_BYTES: usize = 4 * PAGE_BYTES;
/// Pages are passed on in chunks of about this size, which amortizes a write without holding much
/// of the file in memory.
const CHUNK_BYTES: usize = 256 << 10;
/// The number of revision keys that fit in a branch page.
const CHILDREN_MAX: usize = 120;
/// The flag of a leaf element whose value is a bucket.
const BUCKET: usize = 1;
const NO_FREE_LIST: u64 = u64::MAX;

/// A key and a reference to its value.
#[derive(Debug)]
pub(crate) struct Item<V> {
    pub(crate) key: Vec<u8>,
    /// The size of the value.
    pub(crate) bytes: usize,
    pub(crate) value: V,
}

/// All pages of a database.
#[derive(Debug)]
pub(crate) struct Layout<V> {
    /// The nodes in file order, each with its first page's ID. The last is the root.
    nodes: Vec<(u64, Node<V>)>,
    pages: u64,
}

#[derive(Debug)]
enum Node<V> {
    Leaf(Vec<Item<V>>),
    Branch(Vec<Child>),
    /// The buckets, by their names.
    Root(Vec<Child>),
}

/// A key and its child page.
type Child = (Vec<u8>, u64);

impl<V> Layout<V> {
    /// A bucket's keys must be distinct, but may be in any order.
    pub(crate) fn new(buckets: BTreeMap<&str, Vec<Item<V>>>) -> Self {
        let mut layout = Self {
            nodes: Vec::new(),
            pages: 2,
        };
        let buckets = buckets.into_iter();
        let roots = buckets
            .map(|(name, items)| (name.into(), layout.tree(items)))
            .collect();
        layout.place(Node::Root(roots));
        layout
    }

    /// The size of the file.
    pub(crate) fn bytes(&self) -> u64 {
        self.pages * PAGE_BYTES as u64
    }

    /// Lays out a bucket, and returns its root.
    fn tree(&mut self, mut items: Vec<Item<V>>) -> u64 {
        items.sort_unstable_by(|a, b| a.key.cmp(&b.key));
        let mut level = Vec::new();
        let mut leaf = Vec::new();
        let mut bytes = HEADER_BYTES;
        for item in items {
            let more = ELEMENT_BYTES + item.key.len() + item.bytes;
            if !leaf.is_empty() && bytes + more > LEAF_BYTES {
                level.push(self.place(Node::Leaf(mem::take(&mut leaf))));
                bytes = HEADER_BYTES;
            }
            leaf.push(item);
            bytes += more;
        }
        level.push(self.place(Node::Leaf(leaf)));
        while level.len() > 1 {
            // Distribute evenly, since bbolt requires two children per branch.
            let count = level.len();
            let branches = level.len().div_ceil(CHILDREN_MAX);
            let shares = (0..branches).map(|n| n * count / branches..(n + 1) * count / branches);
            let branch = |share| Node::Branch(<[Child]>::to_vec(&level[share]));
            level = shares.map(branch).map(|node| self.place(node)).collect();
        }
        level[0].1
    }

    fn place(&mut self, node: Node<V>) -> Child {
        let id = self.pages;
        let elements = node.elements();
        let first = elements.first().map(|(key, _)| key.to_vec());
        self.pages += pages(&elements) as u64;
        self.nodes.push((id, node));
        (first.unwrap_or_default(), id)
    }

    /// Passes the file to `put` in chunks of whole pages. `append` encodes a value. Each value is
    /// dropped once it is written.
    pub(crate) fn write(
        self,
        mut append: impl FnMut(&V, &mut Vec<u8>) -> io::Result<()>,
        mut put: impl FnMut(Vec<u8>) -> io::Result<()>,
    ) -> io::Result<()> {
        let mut chunk = [self.meta(0), self.meta(1)].concat();
        for (id, node) in self.nodes {
            if chunk.len() >= CHUNK_BYTES {
                let next = Vec::with_capacity(CHUNK_BYTES + LEAF_BYTES);
                put(mem::replace(&mut chunk, next))?;
            }
            node.encode(id, &mut append, &mut chunk)?;
        }
        put(chunk)
    }

    fn meta(&self, id: u64) -> Vec<u8> {
        let (root, _) = self.nodes.last().expect("the tree has a root");
        let mut page = header(id, META, 0, 1);
        for field in [MAGIC, VERSION, PAGE_BYTES as u32, 0] {
            page.put_u32_le(field);
        }
        for field in [*root, 0, NO_FREE_LIST, self.pages, id] {
            page.put_u64_le(field);
        }
        page.put_u64_le(checksum(&page[HEADER_BYTES..]));
        page.resize(PAGE_BYTES, 0);
        page
    }
}

impl<V> Node<V> {
    /// Each key, with the size of its value.
    fn elements(&self) -> Vec<(&[u8], usize)> {
        match self {
            Self::Leaf(items) => items.iter().map(|it| (&it.key[..], it.bytes)).collect(),
            Self::Branch(children) => children.iter().map(|(key, _)| (&key[..], 0)).collect(),
            Self::Root(buckets) => buckets.iter().map(|(key, _)| (&key[..], 16)).collect(),
        }
    }

    fn encode(
        &self,
        id: u64,
        mut append: impl FnMut(&V, &mut Vec<u8>) -> io::Result<()>,
        to: &mut Vec<u8>,
    ) -> io::Result<()> {
        let elements = self.elements();
        let kind = match self {
            Self::Branch(_) => BRANCH,
            Self::Leaf(_) | Self::Root(_) => LEAF,
        };
        let end = to.len() + pages(&elements) * PAGE_BYTES;
        to.extend(header(id, kind, elements.len(), pages(&elements)));
        // An element's offset is relative to the element itself.
        let mut offset = elements.len() * ELEMENT_BYTES;
        for (n, (key, bytes)) in elements.iter().enumerate() {
            let fields = match self {
                Self::Leaf(_) => [0, offset, key.len(), *bytes],
                Self::Root(_) => [BUCKET, offset, key.len(), *bytes],
                Self::Branch(children) => {
                    let child = children[n].1;
                    [
                        offset,
                        key.len(),
                        child as u32 as usize,
                        (child >> 32) as usize,
                    ]
                }
            };
            to.extend(fields.map(|it| (it as u32).to_le_bytes()).as_flattened());
            offset = offset + key.len() + bytes - ELEMENT_BYTES;
        }
        for (n, (key, _)) in elements.iter().enumerate() {
            to.extend_from_slice(key);
            match self {
                Self::Leaf(items) => append(&items[n].value, to)?,
                Self::Root(buckets) => {
                    to.extend([buckets[n].1.to_le_bytes(), [0; 8]].as_flattened())
                }
                Self::Branch(_) => {}
            }
        }
        to.resize(end, 0);
        Ok(())
    }
}

fn pages(elements: &[(&[u8], usize)]) -> usize {
    let sizes = elements
        .iter()
        .map(|(key, bytes)| ELEMENT_BYTES + key.len() + bytes);
    (HEADER_BYTES + sizes.sum::<usize>()).div_ceil(PAGE_BYTES)
}

fn header(id: u64, kind: u16, elements: usize, pages: usize) -> Vec<u8> {
    let mut page = Vec::with_capacity(HEADER_BYTES);
    page.put_u64_le(id);
    page.put_u16_le(kind);
    page.put_u16_le(elements as u16);
    page.put_u32_le(pages as u32 - 1);
    page
}
