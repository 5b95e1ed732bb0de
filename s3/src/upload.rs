//! Writes an object of unknown size as a multipart upload.

use std::{
    io::{self, Write},
    mem,
    sync::Arc,
    time::Duration,
};

use object_store::{
    MultipartId,
    multipart::{MultipartStore as _, PartId},
    path::Path,
};

use crate::client::{Client, Pending};

const PART_BYTES: usize = 8 << 20;
/// The upload may have failed because the server is silent.
const ABORT_TIMEOUT: Duration = Duration::from_secs(5);

/// An object being written, which no reader sees before [`Self::finish`]. It holds two parts in
/// memory. Drop it after an error, which discards what was sent.
#[derive(Debug)]
pub struct Upload {
    client: Arc<Client>,
    key: Path,
    id: MultipartId,
    sent: Vec<PartId>,
    sending: Option<Pending<PartId>>,
    buffer: Vec<u8>,
    is_finished: bool,
}

impl Upload {
    pub(crate) fn start(client: Arc<Client>, key: Path) -> io::Result<Self> {
        let target = key.clone();
        let id = client.call(|store| async move { store.create_multipart(&target).await })?;
        Ok(Self {
            client,
            key,
            id,
            sent: Vec::new(),
            sending: None,
            buffer: Vec::new(),
            is_finished: false,
        })
    }

    /// Makes the whole object durable and visible at once.
    pub fn finish(mut self) -> io::Result<()> {
        self.send_part()?;
        self.flush()?;
        let key = self.key.clone();
        let id = self.id.clone();
        let parts = mem::take(&mut self.sent);
        self.client
            .call(|store| async move { store.complete_multipart(&key, &id, parts).await })?;
        self.is_finished = true;
        Ok(())
    }

    /// S3 allows 10,000 parts, and some servers want them equal. So they grow only after 39 GiB,
    /// which is enough for 500 GiB.
    fn part_bytes(&self) -> usize {
        PART_BYTES << (self.sent.len() / 1_000).saturating_sub(4)
    }

    fn send_part(&mut self) -> io::Result<()> {
        self.flush()?;
        let key = self.key.clone();
        let id = self.id.clone();
        let index = self.sent.len();
        let data = mem::take(&mut self.buffer).into();
        let sending = self
            .client
            .start(|store| async move { store.put_part(&key, &id, index, data).await });
        self.sending = Some(sending);
        Ok(())
    }
}

impl Write for Upload {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        if self.buffer.len() == self.part_bytes() {
            self.send_part()?;
        }
        let room = self.part_bytes() - self.buffer.len();
        self.buffer.reserve_exact(room);
        self.buffer.write(&bytes[..bytes.len().min(room)])
    }

    /// Waits for the part in flight. The buffer stays, since only the last part may be short.
    fn flush(&mut self) -> io::Result<()> {
        if let Some(pending) = self.sending.take() {
            self.sent.push(self.client.wait(pending)?);
        }
        Ok(())
    }
}

impl Drop for Upload {
    fn drop(&mut self) {
        if self.is_finished {
            return;
        }
        // A part that arrives after the abort may be kept.
        if let Some(pending) = &self.sending {
            pending.recv_timeout(ABORT_TIMEOUT).ok();
        }
        let key = self.key.clone();
        let id = self.id.clone();
        let aborting = self
            .client
            .start(|store| async move { store.abort_multipart(&key, &id).await });
        aborting.recv_timeout(ABORT_TIMEOUT).ok();
    }
}
