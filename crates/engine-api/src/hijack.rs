//! Attach and exec: the connection stops being HTTP and carries the process's input and output.

use std::future::pending;
use std::io::Cursor;
use std::os::fd::AsFd;
use std::time::Duration;

use admission::Admitted;
use axum::extract::Request;
use axum::http::{HeaderMap, HeaderValue, StatusCode, header};
use axum::response::{IntoResponse, Response};
use bytes::{Buf as _, Bytes};
use engine::{Attached, StdStream};
use futures_util::future::{BoxFuture, try_join};
use futures_util::{Stream, StreamExt, TryStreamExt};
use hyper::upgrade::{OnUpgrade, Upgraded};
use hyper_util::rt::TokioIo;
use hyper_util::server::conn::auto::upgrade::{Parts, downcast};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt, BufReader, copy_buf};
use tokio::net::UnixStream;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tokio_util::io::{ReaderStream, StreamReader};

use crate::body;
use crate::detach::DetachKeys;
use crate::drain::drain;
use crate::framing::Framing;
use crate::version::ApiVersion;

const BUFFER: usize = 32 << 10;
/// The most input that goes to a process in one piece.
const BULK_INPUT: usize = 256 << 10;
/// How long the last input of a client that has left may take to reach another node.
const LINGER: Duration = Duration::from_secs(5);

/// A request that may take over its connection.
pub struct Hijack {
    upgrade: Option<OnUpgrade>,
    version: ApiVersion,
}

impl Hijack {
    /// Must be called before the body is read.
    pub fn new(request: &mut Request, version: ApiVersion) -> Self {
        let is_requested = request.headers().contains_key(header::UPGRADE);
        let upgrade = is_requested.then(|| hyper::upgrade::on(request));
        Self { upgrade, version }
    }

    /// Sends the response head, then starts the process and connects the client to it.
    ///
    /// The order matters: clients that read the head through a buffer lose output that arrives together with it. A client that did not
    /// request an upgrade gets the output as the response body, and cannot send input.
    pub async fn connect(
        self,
        framing: Framing,
        keys: DetachKeys,
        start: impl Future<Output = Attached> + Send + 'static,
    ) -> Response {
        let Some(upgrade) = self.upgrade else {
            let raw = "application/vnd.docker.raw-stream";
            return body::bytes(raw, output(start.await.output, framing));
        };
        boxed::spawn(async move {
            match upgrade.await {
                Ok(io) => {
                    let Client {
                        reader,
                        writer,
                        gone,
                    } = take_over(io).await;
                    copy(reader, writer, gone, start.await, framing, keys).await;
                }
                Err(error) => {
                    tracing::debug!(%error, "client left before the connection was upgraded");
                    // The client asked for the process, so start it all the same.
                    drop(start.await);
                }
            }
        });
        switching_protocols(framing.content_type(self.version))
    }
}

/// Encodes the output of a process or a log for the client.
pub fn output(
    output: mpsc::Receiver<(StdStream, Bytes)>,
    framing: Framing,
) -> impl Stream<Item = Bytes> + Send {
    ReceiverStream::new(output).map(move |(stream, bytes)| framing.encode(stream, bytes))
}

pub fn switching_protocols(content_type: &'static str) -> Response {
    let mut headers = HeaderMap::new();
    headers.insert(header::CONTENT_TYPE, HeaderValue::from_static(content_type));
    headers.insert(header::CONNECTION, HeaderValue::from_static("Upgrade"));
    headers.insert(header::UPGRADE, HeaderValue::from_static("tcp"));
    let mut response = (StatusCode::SWITCHING_PROTOCOLS, headers).into_response();
    let reason = hyper::ext::ReasonPhrase::from_static(b"UPGRADED");
    response.extensions_mut().insert(reason);
    response
}

/// An upgraded connection.
struct Client {
    reader: Box<dyn AsyncRead + Send + Unpin>,
    writer: Box<dyn AsyncWrite + Send + Unpin>,
    gone: BoxFuture<'static, ()>,
}

async fn take_over(io: Upgraded) -> Client {
    match downcast::<TokioIo<Admitted<UnixStream>>>(io) {
        Ok(Parts { io, read_buf, .. }) => {
            let io = io.into_inner();
            head_read(&io.stream).await;
            let gone = Box::pin(client_gone(engine::hung_up(io.stream.as_fd())));
            let (reader, writer) = tokio::io::split(io);
            let reader = Box::new(AsyncReadExt::chain(Cursor::new(read_buf), reader));
            Client {
                reader,
                writer: Box::new(writer),
                gone,
            }
        }
        Err(io) => {
            let (reader, writer) = tokio::io::split(TokioIo::new(io));
            Client {
                reader: Box::new(reader),
                writer: Box::new(writer),
                gone: Box::pin(pending()),
            }
        }
    }
}

/// Copies between a client and a server, until both have finished or one of them is gone. If the
/// server's connection breaks, `on_cut` is called before the client can notice.
pub async fn splice(
    client: OnUpgrade,
    server: impl AsyncRead + AsyncWrite,
    on_cut: impl Fn() + Send,
) {
    let Ok(client) = client.await else {
        return;
    };
    let Client {
        mut reader,
        mut writer,
        gone,
    } = take_over(client).await;
    let (from_server, mut to_server) = tokio::io::split(server);
    let upload = async {
        let copied = copy_buf(
            &mut BufReader::with_capacity(BUFFER, &mut reader),
            &mut to_server,
        )
        .await;
        let _ = to_server.shutdown().await;
        // A server that has stopped reading may still have output.
        if copied.is_err() {
            drain(ReaderStream::new(reader)).await;
        }
        Ok(())
    };
    let gone = async {
        gone.await;
        tokio::time::sleep(LINGER).await;
    };
    let download = async {
        let chunks = ReaderStream::with_capacity(from_server, BUFFER);
        let mut from_server = StreamReader::new(chunks.inspect_err(move |_| on_cut()));
        tokio::select! {
            copied = copy_buf(&mut from_server, &mut writer) => copied?,
            () = gone => return Err(std::io::ErrorKind::BrokenPipe.into()),
        };
        writer.shutdown().await
    };
    let _ = try_join(upload, download).await;
}

/// Waits until the client has read the response head, but not longer than a second.
async fn head_read(stream: &UnixStream) {
    for _ in 0..500 {
        if !engine::unread(stream).is_ok_and(|bytes| bytes > 0) {
            return;
        }
        tokio::time::sleep(Duration::from_millis(2)).await;
    }
}

/// Resolves when the client has closed its socket. Only Unix sockets distinguish that from the end of the client's input; over TCP,
/// the next write fails.
async fn client_gone(hung_up: std::io::Result<impl Future<Output = ()>>) {
    match hung_up {
        Ok(hung_up) => hung_up.await,
        Err(_) => pending().await,
    }
}

/// Copies until the process's output ends, the client is gone, or the user types the detach keys. The end of the client's input only
/// closes the process's stdin. Input that arrives after the process has ended is still read.
pub async fn copy(
    mut reader: impl AsyncRead + Unpin,
    mut writer: impl AsyncWrite + Unpin,
    client_gone: impl Future<Output = ()>,
    attached: Attached,
    framing: Framing,
    keys: DetachKeys,
) {
    let keys = attached.tty.then_some(keys);
    let mut output = attached.output;
    let send = async {
        while let Some((stream, bytes)) = output.recv().await {
            let mut frame = framing.header(stream, bytes.len()).chain(bytes);
            if writer.write_all_buf(&mut frame).await.is_err() || writer.flush().await.is_err() {
                return;
            }
        }
    };
    let receive = async {
        if forward_input(&mut reader, attached.stdin, keys).await == InputEnd::Closed {
            client_gone.await;
        }
    };
    tokio::select! {
        () = send => {}
        () = receive => tracing::debug!("client detached or left"),
    }
    if let Err(error) = writer.shutdown().await {
        tracing::trace!(%error, "client had already left");
        return;
    }
    drain(ReaderStream::new(reader)).await;
}

#[derive(Debug, PartialEq, Eq)]
enum InputEnd {
    /// The client has finished sending.
    Closed,
    Detached,
}

async fn forward_input(
    reader: &mut (impl AsyncRead + Unpin),
    mut stdin: Option<mpsc::Sender<Bytes>>,
    mut keys: Option<DetachKeys>,
) -> InputEnd {
    let mut room = BUFFER;
    loop {
        let mut passed = Vec::with_capacity(room);
        let Ok(length @ 1..) = reader.read_buf(&mut passed).await else {
            return InputEnd::Closed;
        };
        room = if length < BUFFER { BUFFER } else { BULK_INPUT };
        let mut detached = false;
        if let Some(keys) = &mut keys {
            detached = keys.feed(&std::mem::take(&mut passed), &mut passed);
        }
        if !passed.is_empty()
            && let Some(sender) = &stdin
            && sender.send(passed.into()).await.is_err()
        {
            // The process has closed its stdin, but the client can still detach.
            stdin = None;
        }
        if detached {
            return InputEnd::Detached;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::middleware::{Shared, wrap};
    use crate::testing::{Client, serve};
    use axum::Router;
    use axum::extract::Extension;
    use axum::routing::post;
    use std::sync::Arc;
    use tokio::io::DuplexStream;
    use tokio::sync::Notify;
    use tokio::time::timeout;

    struct Process {
        client: DuplexStream,
        output: mpsc::Sender<(StdStream, Bytes)>,
        stdin: mpsc::Receiver<Bytes>,
        task: tokio::task::JoinHandle<()>,
    }

    fn attach(tty: bool) -> Process {
        let (client, server) = tokio::io::duplex(1024);
        let (output, out) = mpsc::channel(4);
        let (sender, stdin) = mpsc::channel(4);
        let attached = Attached {
            tty,
            output: out,
            stdin: Some(sender),
        };
        let keys = DetachKeys::parse("").unwrap();
        let task = tokio::spawn(async move {
            let (reader, writer) = tokio::io::split(server);
            copy(reader, writer, pending(), attached, Framing { tty }, keys).await;
        });
        Process {
            client,
            output,
            stdin,
            task,
        }
    }

    async fn soon<T>(future: impl Future<Output = T>) -> T {
        timeout(Duration::from_secs(120), future).await.unwrap()
    }

    #[tokio::test]
    async fn output_continues_after_the_end_of_input() {
        let mut process = attach(false);
        process.client.write_all(b"question").await.unwrap();
        assert_eq!(soon(process.stdin.recv()).await.unwrap(), "question");
        process.client.shutdown().await.unwrap();
        assert_eq!(soon(process.stdin.recv()).await, None);

        let answer = (StdStream::Stdout, Bytes::from_static(b"answer"));
        process.output.send(answer).await.unwrap();
        drop(process.output);
        let mut all = Vec::new();
        soon(process.client.read_to_end(&mut all)).await.unwrap();
        assert_eq!(all, b"\x01\0\0\0\0\0\0\x06answer");
        soon(process.task).await.unwrap();
    }

    #[tokio::test]
    async fn detach_keys_do_not_stop_the_process() {
        let mut process = attach(true);
        process.client.write_all(b"ls\x10\x11").await.unwrap();
        assert_eq!(soon(process.stdin.recv()).await.unwrap(), "ls");
        let mut rest = Vec::new();
        soon(process.client.read_to_end(&mut rest)).await.unwrap();
        assert!(rest.is_empty());
        drop(process.client);
        soon(process.task).await.unwrap();
    }

    #[tokio::test]
    async fn detach_keys_only_count_with_a_terminal() {
        let mut process = attach(false);
        process.client.write_all(b"\x10\x11").await.unwrap();
        assert_eq!(soon(process.stdin.recv()).await.unwrap(), "\x10\x11");
    }

    #[tokio::test]
    async fn closes_the_process_streams_when_the_client_is_gone() {
        let process = attach(false);
        drop(process.client);
        let line = || (StdStream::Stdout, Bytes::from_static(b"x"));
        while soon(process.output.send(line())).await.is_ok() {}
        soon(process.task).await.unwrap();
    }

    /// A process that echoes its input until that ends.
    fn echo(tty: bool) -> Attached {
        let (sender, output) = mpsc::channel(4);
        let (stdin, mut heard) = mpsc::channel(4);
        tokio::spawn(async move {
            while let Some(bytes) = heard.recv().await {
                sender.send((StdStream::Stdout, bytes)).await.unwrap();
            }
        });
        Attached {
            tty,
            output,
            stdin: Some(stdin),
        }
    }

    async fn attached(head: &str, tty: bool) -> Client {
        let attach = async move |Extension(version): Extension<ApiVersion>,
                                 mut request: Request| {
            let hijack = Hijack::new(&mut request, version);
            let keys = DetachKeys::parse("").unwrap();
            hijack
                .connect(Framing { tty }, keys, async move { echo(tty) })
                .await
        };
        let routes = Router::new().route("/attach", post(attach));
        let mut client = serve(wrap(routes, Shared::new(""))).await;
        client.send(head).await;
        client
    }

    #[tokio::test]
    async fn takes_over_the_connection() {
        for (path, tty, kind, answer) in [
            (
                "/attach",
                false,
                "multiplexed",
                &b"\x01\0\0\0\0\0\0\x02hi"[..],
            ),
            ("/v1.41/attach", false, "raw", b"\x01\0\0\0\0\0\0\x02hi"),
            ("/attach", true, "raw", b"hi"),
        ] {
            let head = format!(
                "POST {path} HTTP/1.1\r\nHost: d\r\nConnection: Upgrade\r\nUpgrade: tcp\r\nContent-Length: 0\r\n\r\n"
            );
            let mut client = attached(&head, tty).await;
            let head = client.head().await;
            assert!(head.starts_with("HTTP/1.1 101 UPGRADED\r\n"), "{head}");
            assert!(head.contains("upgrade: tcp\r\n"), "{head}");
            let content_type = format!("content-type: application/vnd.docker.{kind}-stream\r\n");
            assert!(head.contains(&content_type), "{head}");
            client.send("hi").await;
            assert_eq!(client.read(answer.len()).await, answer);
            client.close_write().await;
            assert!(client.rest().await.is_empty());
        }
    }

    #[tokio::test]
    async fn process_starts_after_the_response_head_and_input_is_drained_at_its_end() {
        let start = Arc::new(Notify::new());
        let started = start.clone();
        let attach = async move |Extension(version): Extension<ApiVersion>,
                                 mut request: Request| {
            let hijack = Hijack::new(&mut request, version);
            let process = async move {
                started.notified().await;
                let (sender, output) = mpsc::channel(1);
                sender
                    .send((StdStream::Stdout, "bye".into()))
                    .await
                    .unwrap();
                Attached {
                    tty: true,
                    output,
                    stdin: None,
                }
            };
            let keys = DetachKeys::parse("").unwrap();
            hijack.connect(Framing { tty: true }, keys, process).await
        };
        let routes = Router::new().route("/attach", post(attach));
        let mut client = serve(wrap(routes, Shared::new(""))).await;
        client
            .send("POST /attach HTTP/1.1\r\nHost: d\r\nConnection: Upgrade\r\nUpgrade: tcp\r\n\r\n")
            .await;
        let head = client.head().await;
        assert!(head.starts_with("HTTP/1.1 101 "), "{head}");
        start.notify_one();
        assert_eq!(client.read(3).await, b"bye");
        client.send(&"y\n".repeat(2 << 20)).await;
        assert!(client.rest().await.is_empty());
    }

    #[tokio::test]
    async fn notices_a_client_that_leaves_a_silent_process() {
        let (stdout, output) = mpsc::channel(1);
        let silent = Attached {
            tty: false,
            output,
            stdin: None,
        };
        let (mut client, server) = UnixStream::pair().unwrap();
        let gone = client_gone(engine::hung_up(server.as_fd()));
        let (reader, writer) = server.into_split();
        let framing = Framing { tty: false };
        let keys = DetachKeys::parse("").unwrap();
        let copied = tokio::spawn(copy(reader, writer, gone, silent, framing, keys));
        client.shutdown().await.unwrap();
        let wait = timeout(Duration::from_millis(50), stdout.closed());
        assert!(wait.await.is_err(), "the client still listens");
        drop(client);
        soon(stdout.closed()).await;
        soon(copied).await.unwrap();
    }

    #[tokio::test]
    async fn without_an_upgrade_the_output_is_the_response_body() {
        let head = "POST /attach HTTP/1.1\r\nHost: d\r\nConnection: close\r\n\r\n";
        let mut client = attached(head, false).await;
        let head = client.head().await;
        assert!(head.starts_with("HTTP/1.1 200 OK\r\n"), "{head}");
        assert!(head.contains("application/vnd.docker.raw-stream"), "{head}");
        // Without input, the process has nothing to echo.
        assert_eq!(client.rest().await, b"0\r\n\r\n");
    }
}
