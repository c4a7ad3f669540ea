//! Decompresses streams, whose format is recognised by their first bytes.

use std::io::{BufReader, Read};

use engine_types::Result;
use liblzma::stream::{CONCATENATED, Stream};

use crate::error::Doing;

/// Memory for decompressing xz. `xz -9` needs 65 MiB. zstd has a limit of 128 MiB by itself.
const XZ_MEMORY: u64 = 160 << 20;

/// Decompresses a stream of gzip, zstd, xz or bzip2. Other streams are passed on as they are.
pub(crate) fn reader<'a>(stream: impl Read + Send + 'a) -> Result<Box<dyn Read + Send + 'a>> {
    let what = "read the archive";
    let mut stream = BufReader::with_capacity(64 << 10, stream);
    // `fill_buf` may return fewer bytes than the longest magic number has: read them explicitly.
    let mut magic = Vec::with_capacity(6);
    (&mut stream).take(6).read_to_end(&mut magic).doing(what)?;
    let whole = std::io::Cursor::new(magic.clone()).chain(stream);
    Ok(match magic.as_slice() {
        [0x1f, 0x8b, ..] => Box::new(flate2::bufread::MultiGzDecoder::new(whole)),
        // The second kind is a skippable frame.
        [0x28, 0xb5, 0x2f, 0xfd, ..] | [0x50..=0x5f, 0x2a, 0x4d, 0x18, ..] => {
            Box::new(zstd::Decoder::with_buffer(whole).doing(what)?)
        }
        [0xfd, b'7', b'z', b'X', b'Z', 0] => {
            let decoder = Stream::new_stream_decoder(XZ_MEMORY, CONCATENATED).doing(what)?;
            Box::new(liblzma::bufread::XzDecoder::new_stream(whole, decoder))
        }
        [b'B', b'Z', b'h', b'1'..=b'9', ..] => Box::new(bzip2::bufread::MultiBzDecoder::new(whole)),
        _ => Box::new(whole),
    })
}
