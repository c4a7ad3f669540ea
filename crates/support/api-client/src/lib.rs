//! Sends one request to the API of a daemon, or to the socket of flannel's agent.

#![forbid(unsafe_code)]

pub mod context;
pub mod ssh;
pub mod tls;

use std::time::Duration;

use anyhow::{Context as _, Result, anyhow, bail, ensure};
use engine_types::system::ErrorResponse;
use http_body_util::BodyExt as _;
use hyper::body::Incoming;
use hyper::header::{CONNECTION, CONTENT_LENGTH, CONTENT_TYPE, HOST, UPGRADE};
use hyper::{Request, Response, StatusCode};
use hyper_util::rt::TokioIo;
use tokio::io::{AsyncBufRead, AsyncRead, AsyncWrite};
use tokio::net::{TcpStream, UnixStream};
use tokio_util::io::StreamReader;

pub const OWN_SOCKET: &str = "/run/pontoon.sock";
const NO_ANSWER: &str = "no answer from the daemon";

/// The daemon's message about an object that it does not have.
#[derive(Debug)]
pub struct NotFound(String);

impl std::fmt::Display for NotFound {
    fn fmt(&self, f: &mut std::fmt::Formatter) -> std::fmt::Result {
        f.write_str(&self.0)
    }
}

impl std::error::Error for NotFound {}

/// A path that the daemon does not serve.
#[derive(Debug)]
pub struct NoRoute(String);

impl std::fmt::Display for NoRoute {
    fn fmt(&self, f: &mut std::fmt::Formatter) -> std::fmt::Result {
        let path = &self.0;
        write!(
            f,
            "the daemon has no {path}: it is not a pontoon daemon, or an older one"
        )
    }
}

impl std::error::Error for NoRoute {}

/// The daemon's message for a request that does not apply to it, such as one for the hosts of a mesh that it is not in.
#[derive(Debug)]
struct Declined(String);

impl std::fmt::Display for Declined {
    fn fmt(&self, f: &mut std::fmt::Formatter) -> std::fmt::Result {
        f.write_str(&self.0)
    }
}

impl std::error::Error for Declined {}

/// Returns `None` if the daemon has answered that it has no such route, object or feature. After a timeout, a cut-off answer or
/// a failure in the daemon, that is unknown, and the error stays.
pub fn optional<T>(answer: Result<T>) -> Result<Option<T>> {
    match answer {
        Ok(value) => Ok(Some(value)),
        Err(error) if error.is::<NoRoute>() || error.is::<NotFound>() || error.is::<Declined>() => {
            Ok(None)
        }
        Err(error) => Err(error),
    }
}

/// Returns the address of this host's daemon. Beside Docker, Pontoon has a socket of its own.
pub fn local_daemon() -> String {
    if std::path::Path::new(OWN_SOCKET).exists() {
        return format!("unix://{OWN_SOCKET}");
    }
    "unix:///var/run/docker.sock".into()
}

/// Returns the response body, or the daemon's own message as the error. `host` is `unix:///path`,
/// `tcp://host:port` or `ssh://user@host`.
pub async fn ask(host: &str, method: &str, path: &str, timeout: Duration) -> Result<Vec<u8>> {
    ask_with_json(host, method, path, String::new(), timeout).await
}

/// Like [`ask`], with a body.
pub async fn ask_with_json(
    host: &str,
    method: &str,
    path: &str,
    json: String,
    timeout: Duration,
) -> Result<Vec<u8>> {
    let request = Request::builder()
        .method(method)
        .uri(path)
        .header(HOST, "docker")
        .header(CONTENT_LENGTH, json.len())
        .header(CONTENT_TYPE, "application/json")
        .header(CONNECTION, "close")
        .body(json)?;
    Ok(exchange(host, request, timeout).await?.into_body())
}

/// Gets a listing, and the daemon's warnings about what it lacks.
pub async fn list(host: &str, path: &str, timeout: Duration) -> Result<(Vec<u8>, Vec<String>)> {
    let request = Request::get(path)
        .header(HOST, "docker")
        .body(String::new())?;
    let (head, body) = exchange(host, request, timeout).await?.into_parts();
    let warnings = head.headers.get_all("pontoon-warning").into_iter();
    let warnings = warnings.map(|text| String::from_utf8_lossy(text.as_bytes()).into_owned());
    Ok((body, warnings.collect()))
}

/// Sends a POST request, after which the connection is a byte stream.
pub async fn upgrade(host: &str, path: &str, timeout: Duration) -> Result<impl Stream + use<>> {
    let request = Request::post(path)
        .header(HOST, "docker")
        .header(CONNECTION, "Upgrade")
        .header(UPGRADE, "tcp")
        .body(String::new())?;
    let response = exchange(host, request, timeout).await?;
    Ok(TokioIo::new(hyper::upgrade::on(response).await?))
}

/// Sends a GET request whose answer does not end. It has no time limit.
pub async fn follow(host: &str, path: &str) -> Result<impl AsyncBufRead + Unpin + use<>> {
    let request = Request::get(path)
        .header(HOST, "docker")
        .body(String::new())?;
    let response = begin(connect(host).await?, request).await?;
    let status = response.status();
    ensure!(
        status.is_success(),
        "the daemon answered with status {status}"
    );
    let body = response.into_body().map_err(std::io::Error::other);
    Ok(StreamReader::new(body.into_data_stream()))
}

/// Sends a POST request whose answer reports progress, and returns that answer or the daemon's refusal. It has no time limit.
pub async fn post_and_follow(host: &str, path: &str) -> Result<impl AsyncBufRead + Unpin + use<>> {
    let request = Request::post(path)
        .header(HOST, "docker")
        .header(CONTENT_LENGTH, "0")
        .body(String::new())?;
    let response = begin(connect(host).await?, request).await?;
    let status = response.status();
    if !status.is_success() {
        let body = response.into_body().collect().await?.to_bytes();
        return Err(refusal(path, status, &body));
    }
    let body = response.into_body().map_err(std::io::Error::other);
    Ok(StreamReader::new(body.into_data_stream()))
}

pub trait Stream: AsyncRead + AsyncWrite + Send + Unpin {}

impl<S: AsyncRead + AsyncWrite + Send + Unpin> Stream for S {}

pub async fn connect(host: &str) -> Result<Box<dyn Stream>> {
    let unreachable = || format!("cannot connect to the daemon at {host}: is it running?");
    Ok(match host.split_once("://") {
        Some(("unix", socket)) => match UnixStream::connect(socket).await {
            Err(error) if error.kind() == std::io::ErrorKind::PermissionDenied => {
                bail!(
                    "cannot connect to the daemon at {host}: {error}. Use root, or a member of the socket's group, which is usually docker"
                )
            }
            stream => Box::new(stream.with_context(unreachable)?),
        },
        Some(("tcp", address)) => {
            let tcp = TcpStream::connect(address)
                .await
                .with_context(unreachable)?;
            tcp.set_nodelay(true)?;
            if let Some(settings) = tls::settings() {
                return Ok(Box::new(tls::handshake(address, tcp, &settings).await?));
            }
            Box::new(tcp)
        }
        Some(("ssh", _)) => Box::new(ssh::connect(host).context("cannot run ssh")?),
        _ => bail!(
            "unable to parse host \"{host}\": want unix:///path, tcp://host:port or ssh://user@host"
        ),
    })
}

async fn exchange(
    host: &str,
    request: Request<String>,
    timeout: Duration,
) -> Result<Response<Vec<u8>>> {
    let path = request.uri().clone();
    let stream = tokio::time::timeout(timeout, connect(host))
        .await
        .context(NO_ANSWER)??;
    let response = tokio::time::timeout(timeout, send(stream, request)).await;
    let (head, body) = match response.context(NO_ANSWER)? {
        Ok(response) => response.into_parts(),
        Err(error) if host.starts_with("ssh://") => {
            return Err(error).context(format!("no answer from `pontoon dial-stdio` at {host}"));
        }
        Err(error) if error.is_parse() || error.is_incomplete_message() => {
            bail!("the daemon's answer is not HTTP")
        }
        Err(error) => return Err(error).context(NO_ANSWER),
    };
    if matches!(head.status.as_u16(), 101 | 200..=299 | 304) {
        return Ok(Response::from_parts(head, body));
    }
    Err(refusal(&path.to_string(), head.status, &body))
}

fn refusal(path: &str, status: StatusCode, body: &[u8]) -> anyhow::Error {
    let error: ErrorResponse = serde_json::from_slice(body).unwrap_or_default();
    match error.message.as_deref() {
        // Docker's answer for an unknown route; an unknown container is a 404, too.
        Some("page not found") => NoRoute(path.into()).into(),
        Some(message) if status == 404 => NotFound(message.into()).into(),
        Some(message) if matches!(status.as_u16(), 501 | 503) => Declined(message.into()).into(),
        Some(message) => anyhow!("{message}"),
        None => anyhow!("the daemon answered with status {}", status.as_u16()),
    }
}

async fn begin(
    stream: Box<dyn Stream>,
    request: Request<String>,
) -> hyper::Result<Response<Incoming>> {
    let (mut sender, connection) =
        hyper::client::conn::http1::handshake(TokioIo::new(stream)).await?;
    let response = sender.send_request(request);
    tokio::spawn(connection.with_upgrades());
    response.await
}

async fn send(
    stream: Box<dyn Stream>,
    request: Request<String>,
) -> hyper::Result<Response<Vec<u8>>> {
    let (head, body) = begin(stream, request).await?.into_parts();
    let body = body.collect().await?.to_bytes();
    Ok(Response::from_parts(head, body.into()))
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncBufReadExt as _, AsyncWriteExt as _, BufReader};
    use tokio::net::{TcpListener, UnixListener};

    use super::*;

    const TIMEOUT: Duration = Duration::from_secs(60);

    async fn get(host: &str, timeout: Duration) -> Result<String, String> {
        let body = ask(host, "GET", "/pontoon/drift", timeout).await;
        body.map(|body| String::from_utf8(body).unwrap())
            .map_err(|error| error.to_string())
    }

    /// Reads a request's head, sends the response and closes the connection.
    async fn respond(stream: impl AsyncRead + AsyncWrite + Unpin, response: &str) {
        let mut stream = BufReader::new(stream);
        let mut head = String::new();
        while !head.ends_with("\r\n\r\n") {
            assert_ne!(stream.read_line(&mut head).await.unwrap(), 0, "{head}");
        }
        assert!(head.starts_with("GET /pontoon/drift HTTP/1.1\r\nhost: docker\r\n"));
        stream.write_all(response.as_bytes()).await.unwrap();
    }

    #[test]
    fn only_a_refusal_means_that_the_daemon_has_none() {
        let answer = |status| optional::<()>(Err(refusal("/", status, br#"{"message":"no"}"#)));
        assert_eq!(answer(StatusCode::NOT_FOUND).unwrap(), None);
        assert_eq!(answer(StatusCode::SERVICE_UNAVAILABLE).unwrap(), None);
        answer(StatusCode::INTERNAL_SERVER_ERROR).unwrap_err();
        answer(StatusCode::FORBIDDEN).unwrap_err();
        optional::<()>(Err(anyhow!(NO_ANSWER))).unwrap_err();
    }

    #[tokio::test]
    async fn returns_bodies_and_error_messages() {
        let dir = tempfile::tempdir().unwrap();
        let unix = UnixListener::bind(dir.path().join("api")).unwrap();
        let unix_host = format!("unix://{}/api", dir.path().display());
        let tcp = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let tcp_host = format!("tcp://{}", tcp.local_addr().unwrap());
        for (response, expected) in [
            ("HTTP/1.0 200 OK\r\nA: b\r\n\r\n{}\n", Ok("{}\n")),
            ("HTTP/1.1 204 No Content\r\n\r\n", Ok("")),
            (
                "HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n1\r\n{\r\n1\r\n}\r\n0\r\n\r\n",
                Ok("{}"),
            ),
            (
                "HTTP/1.1 200 OK\r\nContent-Length: 9\r\n\r\n{",
                Err("no answer from the daemon"),
            ),
            (
                "HTTP/1.0 404 Not Found\r\n\r\n{\"message\":\"No such container: x\"}",
                Err("No such container: x"),
            ),
            (
                "HTTP/1.0 404 Not Found\r\n\r\n{\"message\":\"page not found\"}",
                Err(
                    "the daemon has no /pontoon/drift: it is not a pontoon daemon, or an older one",
                ),
            ),
            (
                "HTTP/1.0 500 Oops\r\n\r\n<html>",
                Err("the daemon answered with status 500"),
            ),
            ("hello", Err("the daemon's answer is not HTTP")),
            ("", Err("the daemon's answer is not HTTP")),
        ] {
            let expected = expected.map(String::from).map_err(String::from);
            let server = async { respond(unix.accept().await.unwrap().0, response).await };
            let (result, ()) = tokio::join!(get(&unix_host, TIMEOUT), server);
            assert_eq!(result, expected, "{response}");
            let server = async { respond(tcp.accept().await.unwrap().0, response).await };
            let (result, ()) = tokio::join!(get(&tcp_host, TIMEOUT), server);
            assert_eq!(result, expected, "{response}");
        }
    }

    #[tokio::test]
    async fn says_why_there_is_no_response() {
        let dir = tempfile::tempdir().unwrap();
        let host = format!("unix://{}/api", dir.path().display());
        let missing = format!("cannot connect to the daemon at {host}: is it running?");
        assert_eq!(get(&host, TIMEOUT).await, Err(missing));
        let _silent = UnixListener::bind(dir.path().join("api")).unwrap();
        let result = get(&host, Duration::from_millis(10)).await;
        assert_eq!(result, Err("no answer from the daemon".into()));
        let invalid =
            "unable to parse host \"api\": want unix:///path, tcp://host:port or ssh://user@host";
        assert_eq!(get("api", TIMEOUT).await, Err(invalid.into()));
    }
}
