//! Serves small HTTP endpoints: metrics, health checks and the live map.
//!
//! A connection carries one HTTP/1 request, whose head is limited in size. On a port, connections
//! are also limited in number and in time.

#![forbid(unsafe_code)]

use std::time::Duration;

pub use admission::Limit;
use admission::Strangers;
use axum::Router;
use hyper::server::conn::http1;
use hyper_util::rt::TokioIo;
use hyper_util::service::TowerToHyperService;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::{TcpListener, UnixListener};

const MAX_HEAD: usize = 16 << 10;

/// Serves everybody who connects. `timeout` limits a connection's request and response together.
pub async fn serve(
    listener: TcpListener,
    connections: Limit,
    timeout: Duration,
    routes: Router,
) -> ! {
    let strangers = Strangers::new(connections);
    loop {
        let (stream, from) = admission::accept(|| listener.accept()).await;
        tokio::spawn(strangers.run(from.into(), timeout, answer(stream, routes.clone())));
    }
}

/// Serves only root. Another user may have connected before the socket's mode was set.
pub async fn serve_root(listener: UnixListener, routes: Router) -> ! {
    loop {
        let (stream, _) = admission::accept(|| listener.accept()).await;
        if stream.peer_cred().is_ok_and(|peer| peer.uid() == 0) {
            tokio::spawn(answer(stream, routes.clone()));
        }
    }
}

async fn answer(stream: impl AsyncRead + AsyncWrite + Unpin, routes: Router) -> hyper::Result<()> {
    http1::Builder::new()
        .keep_alive(false)
        // A client such as `nc` closes its side once it has sent the request.
        .half_close(true)
        .max_buf_size(MAX_HEAD)
        .serve_connection(TokioIo::new(stream), TowerToHyperService::new(routes))
        .await
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
    use tokio::net::TcpStream;

    use super::*;

    const LONG: Duration = Duration::from_secs(60);

    async fn connect(timeout: Duration) -> TcpStream {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        let limit = Limit {
            name: "test",
            per_source: 1,
            total: 1,
        };
        let routes = Router::new().fallback(async || "hello");
        tokio::spawn(serve(listener, limit, timeout, routes));
        TcpStream::connect(address).await.unwrap()
    }

    async fn read_until_closed(mut stream: TcpStream) -> String {
        let mut text = String::new();
        let read = tokio::time::timeout(LONG / 2, stream.read_to_string(&mut text));
        read.await.unwrap().unwrap();
        text
    }

    #[tokio::test]
    async fn client_that_has_closed_its_side_gets_one_answer() {
        let mut stream = connect(LONG).await;
        let requests = b"GET / HTTP/1.1\r\n\r\n".repeat(2);
        stream.write_all(&requests).await.unwrap();
        stream.shutdown().await.unwrap();
        assert_eq!(read_until_closed(stream).await.matches("hello").count(), 1);
    }

    #[tokio::test]
    async fn long_head_is_refused() {
        let mut stream = connect(LONG).await;
        let mut head = b"GET / HTTP/1.1\r\nLong: ".to_vec();
        head.resize(MAX_HEAD, b'a');
        stream.write_all(&head).await.unwrap();
        assert!(read_until_closed(stream).await.starts_with("HTTP/1.1 431"));
    }

    #[tokio::test]
    async fn silent_connection_is_closed() {
        let stream = connect(Duration::from_millis(10)).await;
        assert_eq!(read_until_closed(stream).await, "");
    }
}
