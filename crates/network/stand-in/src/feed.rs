//! Carries the news of other hosts from the stand-in to a network controller, over a unix socket.
//!
//! Each message to the reader is a list of news, and the first one has all so far.

use std::collections::BTreeMap;
use std::io;
use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;
use std::pin::pin;
use std::time::Duration;

use async_trait::async_trait;
use peers::{Identity, LocalEndpoints, News, PeerExchange};
use serde::{Deserialize, Serialize};
use sidecar::Connection;
use tokio::net::{UnixListener, UnixStream};
use tokio::sync::{Mutex, mpsc, watch};
use tokio::task::JoinSet;
use tokio::time::timeout;

use crate::known::Known;

/// The number is the version of the messages: the reader may be a daemon of a later release.
const SOCKET: &str = "news-1.sock";
/// A reader that is so many news behind loses its connection, and starts again.
const BACKLOG: usize = 1 << 16;
const NEWS_AT_ONCE: usize = 1024;
const RECONNECT_AFTER: Duration = Duration::from_millis(200);
const TIMEOUT: Duration = Duration::from_secs(3);

/// The identities of this host's endpoints, by their ids.
pub type Identities = BTreeMap<String, Option<Box<Identity>>>;

#[derive(Serialize, Deserialize)]
enum Reply {
    /// See [`PeerExchange::confirm`].
    Confirm(Vec<(String, String)>),
    /// Other hosts need them once a network has a policy.
    Identities(Identities),
}

/// Serves the latest reader, until the exchange ends.
pub async fn serve(
    exec_root: &Path,
    exchange: &dyn PeerExchange,
    identities: &watch::Sender<Identities>,
) -> io::Result<()> {
    let socket = exec_root.join(SOCKET);
    let _ = std::fs::remove_file(&socket);
    let listener = UnixListener::bind(&socket)?;
    std::fs::set_permissions(&socket, std::fs::Permissions::from_mode(0o600))?;
    let mut known = Known::default();
    let mut reader: Option<mpsc::Sender<News>> = None;
    let mut writing = JoinSet::new();
    let (reply, mut replies) = mpsc::unbounded_channel();
    loop {
        tokio::select! {
            news = exchange.next() => {
                let Some(news) = news else { return Ok(()) };
                known.add(&news);
                reader.take_if(|reader| reader.try_send(news).is_err());
            }
            connected = listener.accept() => {
                let (sender, news) = mpsc::channel(BACKLOG);
                reader = Some(sender);
                writing.shutdown().await;
                writing.spawn(write(Connection::new(connected?.0), known.summary(), news, reply.clone()));
            }
            Some(reply) = replies.recv() => match reply {
                Reply::Confirm(withdrawn) => exchange.confirm(&withdrawn),
                Reply::Identities(all) => {
                    identities.send_replace(all);
                }
            },
        }
    }
}

async fn write(
    mut reader: Connection,
    summary: Vec<News>,
    mut news: mpsc::Receiver<News>,
    reply: mpsc::UnboundedSender<Reply>,
) -> io::Result<()> {
    reader.send(&summary).await?;
    drop(summary);
    loop {
        let mut some = Vec::new();
        tokio::select! {
            biased;
            received = reader.receive() => {
                // It can only fail when the exchange ends.
                let _ = reply.send(received?);
            }
            count = news.recv_many(&mut some, NEWS_AT_ONCE) => {
                if count == 0 {
                    return Ok(());
                }
                reader.send(&some).await?;
            }
        }
    }
}

async fn connect(exec_root: &Path) -> io::Result<Connection> {
    UnixStream::connect(exec_root.join(SOCKET))
        .await
        .map(Connection::new)
}

/// Returns all that the stand-in has learned. Fails if none has taken over.
pub async fn summary(exec_root: &Path) -> io::Result<Vec<News>> {
    timeout(TIMEOUT, async { connect(exec_root).await?.receive().await }).await?
}

/// Applies the stand-in's news until `is_over` completes. Returns when the news received by then are applied.
pub async fn follow(exec_root: &Path, networks: &cnm::Controller, is_over: impl Future) {
    let mut is_over = pin!(is_over);
    loop {
        // The stand-in may not have taken over yet.
        if let Ok(stand_in) = connect(exec_root).await {
            let (sender, news) = mpsc::channel(NEWS_AT_ONCE);
            let (reply, replies) = mpsc::unbounded_channel();
            let reader = Reader {
                news: Mutex::new(news),
                reply,
            };
            let receive = async {
                tokio::select! {
                    biased;
                    _ = &mut is_over => true,
                    _ = read(stand_in, sender, replies) => false,
                }
            };
            let (was_last, ()) = tokio::join!(receive, networks.exchange_peers(&reader));
            if was_last {
                return;
            }
        }
        if timeout(RECONNECT_AFTER, &mut is_over).await.is_ok() {
            return;
        }
    }
}

async fn read(
    mut stand_in: Connection,
    news: mpsc::Sender<News>,
    mut replies: mpsc::UnboundedReceiver<Reply>,
) -> anyhow::Result<()> {
    loop {
        tokio::select! {
            some = stand_in.receive::<Vec<News>>() => {
                for one in some? {
                    news.send(one).await?;
                }
            }
            // In a flood, both ends could wait for each other to read.
            Some(reply) = replies.recv() => timeout(TIMEOUT, stand_in.send(&reply)).await??,
        }
    }
}

struct Reader {
    news: Mutex<mpsc::Receiver<News>>,
    reply: mpsc::UnboundedSender<Reply>,
}

#[async_trait]
impl PeerExchange for Reader {
    /// The stand-in announces the endpoints in its orders, and takes only their identities from here.
    async fn announce(&self, local: &LocalEndpoints) {
        let endpoints = local.networks.values().flatten();
        let identities = endpoints.map(|(id, endpoint)| (id.clone(), endpoint.identity.clone()));
        let _ = self.reply.send(Reply::Identities(identities.collect()));
    }

    async fn next(&self) -> Option<News> {
        self.news.lock().await.recv().await
    }

    fn confirm(&self, withdrawn: &[(String, String)]) {
        // It can only fail when the exchange ends.
        let _ = self.reply.send(Reply::Confirm(withdrawn.to_vec()));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The records in the news are those of `live.redb`, whose fixtures cover them.
    #[test]
    fn messages_of_version_1_are_read() {
        let news = r#"[
            {"RemoteEndpoint": {"network": "n", "endpoint": "e", "peer": null}},
            {"Names": {"network": "n", "endpoint": "e", "record": null}},
            {"Identity": {"network": "n", "endpoint": "e", "identity": null}},
            {"Withdrawn": {"network": "n", "endpoint": "e"}},
            {"Complete": {"network": "n", "endpoints": ["e"]}},
            {"Node": {"address": "192.0.2.1", "present": true}}]"#;
        let text =
            format!(r#"[{news}, {{"Confirm": [["n", "e"]]}}, {{"Identities": {{"e": null}}}}]"#);
        let read: (Vec<News>, Reply, Reply) = serde_json::from_str(&text).unwrap();
        assert_eq!(
            serde_json::json!(read),
            text.parse::<serde_json::Value>().unwrap()
        );
    }
}
