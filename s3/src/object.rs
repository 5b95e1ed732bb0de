//! Reads an object at any offset, through a cache of bounded size.
//!
//! Blocks double in size while reads move along the object in either direction. So a scan takes few
//! requests, and a look at a few pages transfers little.

use std::{collections::VecDeque, io, ops::Range, sync::Arc, time::SystemTime};

use bytes::Bytes;
use object_store::{GetOptions, ObjectMeta, ObjectStore as _, path::Path};

use crate::client::Client;

const HEAD_BYTES: u64 = 128 << 10;
const BLOCK_BYTES_MIN: u64 = 64 << 10;
const BLOCK_BYTES_MAX: u64 = 4 << 20;
const CACHE_BYTES: usize = 24 << 20;

/// An object that is open for reading. Reads never mix its data with that of a replacement, and
/// those of its first 128 KiB need no request.
#[derive(Debug)]
pub struct Object {
    client: Arc<Client>,
    meta: ObjectMeta,
    head: Block,
    /// The most recently used comes first.
    cache: VecDeque<Block>,
}

#[derive(Debug)]
struct Block {
    range: Range<u64>,
    data: Bytes,
}

impl Object {
    pub(crate) fn open(client: Arc<Client>, key: Path) -> io::Result<Self> {
        let (meta, head) = fetch(&client, key, 0..HEAD_BYTES, None)?;
        Ok(Self {
            client,
            meta,
            head,
            cache: VecDeque::new(),
        })
    }

    /// Its size.
    pub fn bytes(&self) -> u64 {
        self.meta.size
    }

    /// When it was written, by the clock of the storage.
    pub fn modified(&self) -> SystemTime {
        self.meta.last_modified.into()
    }

    /// Reads some bytes. Returns 0 only at the end, or for an empty buffer.
    pub fn read_at(&mut self, buffer: &mut [u8], at: u64) -> io::Result<usize> {
        if at >= self.bytes() {
            return Ok(0);
        }
        let block = self.block(at)?;
        io::Read::read(
            &mut &block.data[(at - block.range.start) as usize..],
            buffer,
        )
    }

    fn block(&mut self, at: u64) -> io::Result<&Block> {
        if self.head.range.contains(&at) {
            return Ok(&self.head);
        }
        let cached = self.cache.iter().position(|it| it.range.contains(&at));
        let block = match cached.and_then(|index| self.cache.remove(index)) {
            Some(block) => block,
            None => self.load(at)?,
        };
        self.cache.push_front(block);
        Ok(&self.cache[0])
    }

    fn load(&mut self, at: u64) -> io::Result<Block> {
        let is_near = |it: &&Block| {
            it.range.start <= at + BLOCK_BYTES_MIN && at < it.range.end + BLOCK_BYTES_MIN
        };
        let near = self
            .cache
            .iter()
            .find(is_near)
            .map_or(0, |it| it.data.len() as u64);
        let bytes = (2 * near.next_power_of_two()).clamp(BLOCK_BYTES_MIN, BLOCK_BYTES_MAX);
        while self.cache.iter().map(|it| it.data.len()).sum::<usize>() > CACHE_BYTES {
            self.cache.pop_back();
        }
        let start = at - at % bytes;
        let key = self.meta.location.clone();
        let tag = self.meta.e_tag.clone();
        let (meta, block) = fetch(&self.client, key, start..start + bytes, tag)?;
        // Not every server honors `If-Match`.
        if meta.e_tag == self.meta.e_tag && block.range.contains(&at) {
            Ok(block)
        } else {
            Err(io::Error::other("the file has changed while being read"))
        }
    }
}

fn fetch(
    client: &Client,
    key: Path,
    range: Range<u64>,
    if_match: Option<String>,
) -> io::Result<(ObjectMeta, Block)> {
    let start = range.start;
    let options = GetOptions {
        if_match,
        range: Some(range.into()),
        ..GetOptions::default()
    };
    client.call(|store| async move {
        let response = store.get_opts(&key, options).await?;
        let meta = response.meta.clone();
        let data = response.bytes().await?;
        let range = start..start + data.len() as u64;
        Ok((meta, Block { range, data }))
    })
}
