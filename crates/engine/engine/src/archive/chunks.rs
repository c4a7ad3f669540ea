//! Archives in chunks: blocking readers and writers for asynchronous streams.

use std::io::{self, Read, Write};

use bytes::Bytes;
use engine_types::{Error, Result};
use tokio::sync::mpsc;

use crate::error::Doing;

/// An archive that is sent chunk by chunk.
pub type Chunks = mpsc::Receiver<Result<Bytes>>;

/// Reads from a stream of chunks. It blocks, so it must not run on an async thread.
pub(crate) struct ChunkReader {
    chunks: Chunks,
    current: Bytes,
}

impl ChunkReader {
    pub fn new(chunks: Chunks) -> Self {
        Self {
            chunks,
            current: Bytes::new(),
        }
    }
}

impl Read for ChunkReader {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        while self.current.is_empty() {
            match self.chunks.blocking_recv() {
                None => return Ok(0),
                Some(chunk) => self.current = chunk.map_err(io::Error::other)?,
            }
        }
        let n = buffer.len().min(self.current.len());
        buffer[..n].copy_from_slice(&self.current.split_to(n));
        Ok(n)
    }
}

/// Writes to a stream of chunks. It blocks, so it must not run on an async thread.
pub(crate) struct ChunkWriter {
    chunks: mpsc::Sender<Result<Bytes>>,
    buffer: Vec<u8>,
}

const CHUNK: usize = 128 << 10;

impl ChunkWriter {
    pub fn new(chunks: mpsc::Sender<Result<Bytes>>) -> Self {
        Self {
            chunks,
            buffer: Vec::with_capacity(CHUNK),
        }
    }

    /// Sends the rest of the buffer, or the error that ended the stream.
    pub fn finish(mut self, result: Result<()>) {
        let last = result.and_then(|()| self.flush().doing("send the archive"));
        if let Err(error) = last {
            // This fails if the reader has gone: then nobody needs the error.
            let _ = self.chunks.blocking_send(Err(error));
        }
    }
}

impl Write for ChunkWriter {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.buffer.extend_from_slice(bytes);
        if self.buffer.len() >= CHUNK {
            self.flush()?;
        }
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        if self.buffer.is_empty() {
            return Ok(());
        }
        let chunk = Bytes::from(std::mem::replace(
            &mut self.buffer,
            Vec::with_capacity(CHUNK),
        ));
        self.chunks
            .blocking_send(Ok(chunk))
            .map_err(|_| io::ErrorKind::BrokenPipe.into())
    }
}

/// Runs `write` on a thread of its own, and `read` on what that writes. The writer's error reaches the reader, and
/// is the result if it is one of this host.
pub(crate) fn piped<T>(
    write: impl FnOnce(&mut ChunkWriter) -> io::Result<()> + Send,
    read: impl FnOnce(ChunkReader) -> Result<T>,
) -> Result<T> {
    let (send, receive) = mpsc::channel(8);
    std::thread::scope(|scope| {
        let writer = std::thread::Builder::new().spawn_scoped(scope, || {
            let mut out = ChunkWriter::new(send);
            let written = write(&mut out);
            let own = written
                .as_ref()
                .err()
                .filter(|error| error.raw_os_error().is_some())
                .map(Error::system);
            out.finish(written.map_err(Error::system));
            own
        });
        let writer = writer.doing("start a thread")?;
        let result = read(ChunkReader::new(receive));
        let own = writer
            .join()
            .unwrap_or_else(|panic| std::panic::resume_unwind(panic));
        own.map_or(result, Err)
    })
}
