//! Compresses a stream on all processors, as `pigz` does: blocks that are deflated apart make one gzip member.

use std::collections::VecDeque;
use std::io::{self, Write};
use std::thread::JoinHandle;

use flate2::write::DeflateEncoder;
use flate2::{Compression, Crc};

/// The result depends on this size, and on nothing of the host.
const BLOCK: usize = 1 << 20;
const MAX_THREADS: usize = 8;
/// Deflate, without a name or a time.
const HEADER: [u8; 10] = [0x1f, 0x8b, 8, 0, 0, 0, 0, 0, 0, 255];

pub(crate) struct Encoder<W> {
    out: W,
    block: Vec<u8>,
    running: VecDeque<JoinHandle<io::Result<Vec<u8>>>>,
    threads: usize,
    checksum: Crc,
}

impl<W: Write> Encoder<W> {
    pub fn new(mut out: W) -> io::Result<Self> {
        out.write_all(&HEADER)?;
        Ok(Self {
            out,
            block: Vec::new(),
            running: VecDeque::new(),
            threads: std::thread::available_parallelism().map_or(1, |n| n.get().min(MAX_THREADS)),
            checksum: Crc::new(),
        })
    }

    pub fn finish(mut self) -> io::Result<W> {
        self.start_block(true)?;
        self.write_until(0)?;
        self.out.write_all(&self.checksum.sum().to_le_bytes())?;
        self.out.write_all(&self.checksum.amount().to_le_bytes())?;
        Ok(self.out)
    }

    fn start_block(&mut self, is_last: bool) -> io::Result<()> {
        let block = std::mem::take(&mut self.block);
        self.checksum.update(&block);
        let deflate = move || {
            let mut encoder = DeflateEncoder::new(Vec::new(), Compression::default());
            encoder.write_all(&block)?;
            // A flush ends on a whole byte, and leaves the stream open.
            if is_last {
                encoder.finish()
            } else {
                encoder.flush_finish()
            }
        };
        self.running
            .push_back(std::thread::Builder::new().spawn(deflate)?);
        self.write_until(self.threads)
    }

    /// Waits for the oldest blocks, until no more than these are running.
    fn write_until(&mut self, running: usize) -> io::Result<()> {
        while self.running.len() > running
            && let Some(thread) = self.running.pop_front()
        {
            let deflated = thread
                .join()
                .unwrap_or_else(|panic| std::panic::resume_unwind(panic));
            self.out.write_all(&deflated?)?;
        }
        Ok(())
    }
}

impl<W: Write> Write for Encoder<W> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let length = bytes.len().min(BLOCK - self.block.len());
        self.block.extend_from_slice(&bytes[..length]);
        if self.block.len() == BLOCK {
            self.start_block(false)?;
        }
        Ok(length)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.out.flush()
    }
}

#[test]
fn the_blocks_are_one_member() {
    for length in [0, 1, BLOCK - 1, BLOCK, 5 * BLOCK + 7] {
        let data = Vec::from_iter((0..length).map(|n| (n % 251) as u8 ^ (n >> 13) as u8));
        let mut encoder = Encoder::new(Vec::new()).unwrap();
        encoder.write_all(&data).unwrap();
        let gzip = encoder.finish().unwrap();
        let mut plain = Vec::new();
        io::copy(&mut flate2::read::GzDecoder::new(&gzip[..]), &mut plain).unwrap();
        assert!(plain == data, "{length}");
    }
}
