//! Answers health checks: `/healthz` always, `/readyz` once the subnet is ready.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use admission::{Limit, Strangers};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpListener, TcpStream};

/// How long a client may take for its request.
const PATIENCE: Duration = Duration::from_secs(5);
const CONNECTIONS: Limit = Limit {
    name: "health checks",
    per_source: 16,
    total: 128,
};

pub async fn serve(listener: TcpListener, is_ready: Arc<AtomicBool>) {
    let strangers = Strangers::new(CONNECTIONS);
    loop {
        let (client, from) = admission::accept(|| listener.accept()).await;
        let answered = answer(client, is_ready.clone());
        tokio::spawn(strangers.run(from.into(), PATIENCE, answered));
    }
}

async fn answer(mut client: TcpStream, is_ready: Arc<AtomicBool>) -> std::io::Result<()> {
    let mut request = [0; 1024];
    let length = client.read(&mut request).await?;
    let request = String::from_utf8_lossy(&request[..length]);
    let path = request.split_whitespace().nth(1).unwrap_or_default();
    let (status, text) = match path {
        "/healthz" => ("200 OK", "flanneld is running\n"),
        "/readyz" if is_ready.load(Ordering::Relaxed) => ("200 OK", "ok\n"),
        "/readyz" => ("503 Service Unavailable", "not ready\n"),
        _ => ("404 Not Found", "not found\n"),
    };
    let answer = format!(
        "HTTP/1.1 {status}\r\nContent-Type: text/plain\r\nContent-Length: {}\r\nConnection: close\r\n\r\n{text}",
        text.len()
    );
    client.write_all(answer.as_bytes()).await
}
