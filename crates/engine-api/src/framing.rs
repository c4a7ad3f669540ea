//! The format of a process's output: raw if it has a terminal, otherwise stdout and stderr in frames.
//!
//! ```text
//!  0        1 2 3    4..8            8..
//!  stream   0 0 0    length, u32 BE  payload        stream: 1 stdout, 2 stderr, 3 error of the daemon
//! ```

use bytes::Bytes;
use engine::StdStream;

use crate::version::ApiVersion;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Framing {
    pub tty: bool,
}

impl Framing {
    /// Since API 1.42, the content type depends on the format.
    pub fn content_type(self, version: ApiVersion) -> &'static str {
        if self.tty || !version.at_least(42) {
            "application/vnd.docker.raw-stream"
        } else {
            "application/vnd.docker.multiplexed-stream"
        }
    }

    /// Returns what goes in front of a payload. Chunks are always much smaller than 4 GiB, the limit of a frame.
    pub fn header(self, stream: StdStream, length: usize) -> Bytes {
        if self.tty {
            return Bytes::new();
        }
        let length = u32::try_from(length).unwrap_or(u32::MAX).to_be_bytes();
        [[stream as u8, 0, 0, 0], length].concat().into()
    }

    /// Returns `payload` as it is sent to the client.
    pub fn encode(self, stream: StdStream, payload: Bytes) -> Bytes {
        [self.header(stream, payload.len()), payload]
            .concat()
            .into()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn frames_stdout_and_stderr() {
        let framing = Framing { tty: false };
        assert_eq!(
            &framing.encode(StdStream::Stderr, Bytes::from_static(b"hi\n"))[..],
            b"\x02\0\0\0\0\0\0\x03hi\n"
        );
        assert_eq!(
            &framing.encode(StdStream::Stdout, Bytes::from(vec![b'x'; 0x1234]))[..8],
            b"\x01\0\0\0\0\0\x12\x34"
        );
    }

    #[test]
    fn sends_terminal_output_unframed() {
        let framing = Framing { tty: true };
        assert_eq!(
            &framing.encode(StdStream::Stdout, Bytes::from_static(b"hi"))[..],
            b"hi"
        );
    }

    #[test]
    fn content_type_depends_on_the_api_version() {
        let raw = "application/vnd.docker.raw-stream";
        let framed = "application/vnd.docker.multiplexed-stream";
        for (tty, minor, expected) in [(true, 51, raw), (false, 51, framed), (false, 41, raw)] {
            assert_eq!(Framing { tty }.content_type(ApiVersion(1, minor)), expected);
        }
    }
}
