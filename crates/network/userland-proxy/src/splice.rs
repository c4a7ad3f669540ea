//! Copies data from one connection to another with splice(2): through a pipe, without copying it to this process's memory.

use std::io;

use rustix::io::Errno;
use rustix::net::Shutdown;
use rustix::pipe::{PipeFlags, SpliceFlags, pipe_with, splice};
use tokio::io::Interest;
use tokio::net::TcpStream;

/// The default capacity of a pipe.
const PIPE_SIZE: usize = 64 << 10;

/// Copies data until `from` is closed for reading, then closes `to` for writing.
pub async fn copy(from: &TcpStream, to: &TcpStream) -> io::Result<()> {
    let (output, input) = pipe_with(PipeFlags::CLOEXEC | PipeFlags::NONBLOCK)?;
    let moved = |result: Result<usize, Errno>| result.map_err(io::Error::from);
    let flags = SpliceFlags::MOVE | SpliceFlags::NONBLOCK;
    loop {
        // The pipe is empty, so only the connection can block.
        let read = || moved(splice(from, None, &input, None, PIPE_SIZE, flags));
        let mut left = from.async_io(Interest::READABLE, read).await?;
        if left == 0 {
            return Ok(rustix::net::shutdown(to, Shutdown::Write)?);
        }
        while left > 0 {
            let write = || moved(splice(&output, None, to, None, left, flags));
            left -= to.async_io(Interest::WRITABLE, write).await?;
        }
        tokio::task::consume_budget().await;
    }
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
    use tokio::net::TcpListener;

    use super::*;

    async fn connection() -> (TcpStream, TcpStream) {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let client = TcpStream::connect(listener.local_addr().unwrap());
        let (client, server) = tokio::join!(client, listener.accept());
        (client.unwrap(), server.unwrap().0)
    }

    #[tokio::test]
    async fn data_and_the_end_of_the_stream_arrive() {
        let ((mut client, from), (to, mut server)) = (connection().await, connection().await);
        let sent: Vec<u8> = (0..3_000_000u32).map(|i| (i % 251) as u8).collect();
        let send = async {
            client.write_all(&sent).await.unwrap();
            client.shutdown().await.unwrap();
        };
        let mut got = Vec::new();
        let (moved, (), read) = tokio::join!(copy(&from, &to), send, server.read_to_end(&mut got));
        moved.unwrap();
        read.unwrap();
        assert!(got == sent, "{} of {} bytes", got.len(), sent.len());
        // The other direction is still open.
        server.write_all(b"yes").await.unwrap();
        drop(server);
        let (moved, read) = tokio::join!(copy(&to, &from), async {
            let mut got = Vec::new();
            client.read_to_end(&mut got).await.unwrap();
            got
        });
        moved.unwrap();
        assert_eq!(read, b"yes");
    }

    #[tokio::test]
    async fn copying_fails_if_the_receiver_is_gone() {
        let ((mut client, from), (to, server)) = (connection().await, connection().await);
        drop(server);
        let send = async {
            let bytes = vec![0; 1 << 20];
            while client.write_all(&bytes).await.is_ok() {}
        };
        tokio::select! {
            moved = copy(&from, &to) => assert!(moved.is_err()),
            () = send => panic!("the sender's connection was closed"),
        }
    }
}
