//! Sends the small responses of a connection together.
//!
//! h2 writes and flushes after each data frame of 256 bytes or more. If 16 gets of 1 KB are ready on
//! one connection, that makes 17 system calls, and each costs about as much as the rest of a get.
//!
//! So small writes are collected, and flushes are ignored. What was collected is sent when the
//! connection's task has nothing more to do, or when there is no room for the next write. No byte waits
//! for a timer or for another response.

use std::{
    future::poll_fn,
    io::{self, IoSlice},
    pin::{Pin, pin},
    sync::{Arc, Mutex, MutexGuard, PoisonError},
    task::{Context, Poll, ready},
};

use bytes::{Buf as _, BytesMut};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

/// The most that is collected. A full HTTP/2 frame is just above this, so large responses are not copied.
const BATCH_BYTES: usize = 16 << 10;

/// A stream whose writes may wait for [`Batched::drive`]. Clones share the stream.
#[derive(Debug)]
pub(crate) struct Batched<S>(Arc<Mutex<Shared<S>>>);

#[derive(Debug)]
struct Shared<S> {
    stream: S,
    /// Has no capacity while it is empty, since most connections are idle.
    batch: BytesMut,
}

impl<S> Clone for Batched<S> {
    fn clone(&self) -> Self {
        Self(Arc::clone(&self.0))
    }
}

impl<S> Batched<S> {
    pub(crate) fn new(stream: S) -> Self {
        let batch = BytesMut::new();
        Self(Arc::new(Mutex::new(Shared { stream, batch })))
    }

    /// Never waits, since all clones belong to one task.
    fn shared(&self) -> MutexGuard<'_, Shared<S>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl<S: AsyncWrite + Unpin> Batched<S> {
    /// Runs the future that uses this stream, and flushes after each of its polls. If the future ends
    /// without shutting the stream down, bytes for which the socket has no room are lost.
    pub(crate) async fn drive<E: From<io::Error>>(
        self,
        connection: impl Future<Output = Result<(), E>>,
    ) -> Result<(), E> {
        let mut connection = pin!(connection);
        poll_fn(|context| {
            let outcome = connection.as_mut().poll(context);
            match (outcome, self.shared().poll_flush(context)) {
                (Poll::Pending, Poll::Ready(Err(error))) => Poll::Ready(Err(error.into())),
                (outcome, _) => outcome,
            }
        })
        .await
    }
}

impl<S: AsyncWrite + Unpin> Shared<S> {
    fn poll_send(&mut self, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        while !self.batch.is_empty() {
            match ready!(Pin::new(&mut self.stream).poll_write(context, &self.batch))? {
                0 => return Poll::Ready(Err(io::ErrorKind::WriteZero.into())),
                sent if sent == self.batch.len() => self.batch = BytesMut::new(),
                sent => self.batch.advance(sent),
            }
        }
        Poll::Ready(Ok(()))
    }

    fn poll_flush(&mut self, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        ready!(self.poll_send(context))?;
        Pin::new(&mut self.stream).poll_flush(context)
    }
}

impl<S: AsyncRead + Unpin> AsyncRead for Batched<S> {
    fn poll_read(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        Pin::new(&mut self.shared().stream).poll_read(context, buffer)
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for Batched<S> {
    fn poll_write(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        self.poll_write_vectored(context, &[IoSlice::new(bytes)])
    }

    fn poll_write_vectored(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        slices: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let mut shared = self.shared();
        let bytes: usize = slices.iter().map(|slice| slice.len()).sum();
        if shared.batch.len() + bytes > BATCH_BYTES {
            ready!(shared.poll_send(context))?;
        }
        if bytes > BATCH_BYTES {
            return Pin::new(&mut shared.stream).poll_write_vectored(context, slices);
        }
        if shared.batch.is_empty() {
            shared.batch.reserve(BATCH_BYTES);
        }
        for slice in slices {
            shared.batch.extend_from_slice(slice);
        }
        Poll::Ready(Ok(bytes))
    }

    fn is_write_vectored(&self) -> bool {
        true
    }

    fn poll_flush(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn poll_shutdown(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        let mut shared = self.shared();
        ready!(shared.poll_flush(context))?;
        Pin::new(&mut shared.stream).poll_shutdown(context)
    }
}

#[cfg(test)]
mod tests {
    use std::future::pending;

    use futures_util::FutureExt as _;
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _, duplex};

    use super::*;

    #[tokio::test]
    async fn flushed_writes_leave_together_when_the_task_pauses() {
        let (near, mut far) = duplex(BATCH_BYTES);
        let stream = Batched::new(near);
        let mut writer = stream.clone();
        let connection = async {
            for response in [b"one", b"two"] {
                writer.write_all(response).await?;
                writer.flush().await?;
                assert!(far.read_u8().now_or_never().is_none());
            }
            let mut received = [0; 6];
            far.read_exact(&mut received).await?;
            assert_eq!(&received, b"onetwo");
            io::Result::Ok(())
        };
        stream.drive(connection).await.unwrap();
    }

    #[tokio::test]
    async fn a_slow_reader_gets_writes_of_any_size_in_order() {
        let sizes = [1, BATCH_BYTES - 1, 1, BATCH_BYTES + 1, 300, BATCH_BYTES, 5];
        let writes = Vec::from_iter((0..).zip(sizes).map(|(byte, size)| vec![byte; size]));
        let (near, mut far) = duplex(1_000);
        let stream = Batched::new(near);
        let mut writer = stream.clone();
        let connection = async {
            for bytes in &writes {
                writer.write_all(bytes).await?;
                assert!(writer.shared().batch.len() <= BATCH_BYTES);
            }
            writer.shutdown().await
        };
        let mut received = Vec::new();
        tokio::try_join!(stream.drive(connection), far.read_to_end(&mut received)).unwrap();
        assert!(received == writes.concat());
    }

    #[tokio::test]
    async fn a_failed_write_ends_the_connection() {
        let stream = Batched::new(duplex(1).0);
        let mut writer = stream.clone();
        let connection = async {
            writer.write_all(b"lost").await.unwrap();
            pending::<io::Result<()>>().await
        };
        let error = stream.drive(connection).await.unwrap_err();
        assert_eq!(error.kind(), io::ErrorKind::BrokenPipe);
    }
}
