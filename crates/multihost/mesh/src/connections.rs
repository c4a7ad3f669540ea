//! Keeps connections to other hosts, over which all hear of changes at once.
//!
//! A host connects to those that `--mesh` names, at their own addresses. From them it learns of the others, and connects to these
//! through the tunnel: so relays and changed addresses are the tunnel's business only.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use admission::{Clients, Limit, Strangers};
use anyhow::{Context as _, Result, bail};
use futures_util::StreamExt as _;
use futures_util::stream::FuturesUnordered;
use retry::Backoff;
use serde::de::DeserializeOwned;
use serde_json::{Value, json};
use tokio::net::{TcpListener, TcpStream, lookup_host};
use tokio::sync::watch;
use tokio::task::{AbortHandle, JoinSet};
use tokio::time::{MissedTickBehavior, interval, sleep, timeout};
use tracing::{debug, info, warn};

use crate::address::{HostId, PORT, address};
use crate::answers::{Question, answer};
use crate::connection::{CONNECT_TIMEOUT, Connection, Hello, Message};
use crate::handshake::Refusal;
use crate::known::Known;
use crate::node::{Direction, Node};
use crate::records::Records;

const SIGN_OF_LIFE: Duration = Duration::from_secs(4);
const RETRY: Backoff = Backoff::new(Duration::from_millis(500), Duration::from_secs(8));
/// The first byte of TLS. The tunnel's connections begin with the high byte of a short length.
const TLS_HANDSHAKE: u8 = 22;
const HANDSHAKES: Limit = Limit {
    name: "mesh, handshakes",
    per_source: 128,
    total: 1024,
};
const HOSTS: Limit = Limit {
    name: "mesh, hosts",
    per_source: 4096,
    total: 8192,
};

/// Serves hosts that connect to this one.
pub async fn listen(node: Arc<Node>, listener: TcpListener, tunnel: Arc<tunnel::Supervisor>) {
    let mut connections = JoinSet::new();
    let mut last_refused = None;
    let (handshakes, hosts) = (Strangers::new(HANDSHAKES), Clients::new(HOSTS));
    loop {
        let (stream, from) = tokio::select! {
            accepted = admission::accept(|| listener.accept()) => accepted,
            Some(Ok((from, ended))) = connections.join_next() => {
                let Err(error): Result<()> = ended else {
                    continue;
                };
                let is_host = error.is::<Refusal>();
                let error = format!("{error:#}");
                // A host with another password tries again and again, and port scanners connect, too.
                if is_host && last_refused != Some(from) {
                    last_refused = Some(from);
                    warn!(%from, error, "refused a host that wants to join the mesh");
                } else {
                    debug!(%from, error, "a connection of a mesh host has ended");
                }
                continue;
            }
        };
        let (node, handshakes, hosts) = (node.clone(), handshakes.clone(), hosts.clone());
        let tunnel = tunnel.clone();
        connections.spawn(boxed::future(async move {
            // The listener sees IPv4 addresses as IPv6 ones.
            let from = SocketAddr::new(from.ip().to_canonical(), from.port());
            let served = async {
                let accept = accept(stream, &node, &tunnel);
                // The handshake has a timeout of its own.
                let Some(connection) = handshakes.run(from.into(), Duration::MAX, accept).await??
                else {
                    return Ok(());
                };
                let Some(_permit) = hosts.admit(from.into()) else {
                    bail!("too many connections");
                };
                serve(&node, connection, from).await
            };
            (from.ip(), served.await)
        }));
    }
}

/// Returns `None` for the tunnel of a host whose UDP is blocked. This host's tunnel gets that connection.
async fn accept(
    stream: TcpStream,
    node: &Node,
    tunnel: &tunnel::Supervisor,
) -> Result<Option<Connection>> {
    let mut first = [TLS_HANDSHAKE];
    timeout(CONNECT_TIMEOUT, stream.peek(&mut first))
        .await
        .context("no answer")??;
    if first != [TLS_HANDSHAKE] {
        tunnel.pass_connection(stream.into_std()?.into());
        return Ok(None);
    }
    Connection::accept(stream, &node.tls).await.map(Some)
}

async fn serve(node: &Arc<Node>, mut connection: Connection, from: SocketAddr) -> Result<()> {
    let Message::Hello(peer) = connection.receive().await? else {
        bail!("unexpected message");
    };
    if node.records().is_removed(peer.id) {
        let reason = "this host has been removed from the mesh".to_owned();
        return connection.send(&Message::Refused(reason)).await;
    }
    connection.send(&Message::Hello(node.hello(from))).await?;
    // Behind a NAT, the others know this host by another address than it does itself.
    let _contact = node.add_contact(&peer, Direction::Incoming);
    exchange(node, connection, &peer).await
}

/// Connects to a host. Returns what that says, with the address by which it sees this one.
async fn connect(node: &Node, address: SocketAddr) -> Result<(Connection, Hello)> {
    let mut connection = Connection::connect(address, &node.tls).await?;
    connection
        .send(&Message::Hello(node.hello(address)))
        .await?;
    match connection.receive().await? {
        Message::Hello(mut peer) => {
            peer.your_address.set_port(PORT);
            Ok((connection, peer))
        }
        Message::Refused(reason) => {
            node.change(|own| own.remove_host(node.id)).await?;
            bail!("{reason}")
        }
        _ => bail!("unexpected message"),
    }
}

/// Tells another host what it does not know yet, learns from it and answers it, until the connection fails.
async fn exchange(node: &Arc<Node>, mut connection: Connection, peer: &Hello) -> Result<()> {
    debug!(host = peer.name, peer.protocol, "connected to a mesh host");
    let mut records = node.follow_records();
    let mut known = Known::default();
    let to_tell = |records: &mut watch::Receiver<Arc<Records>>| {
        node.to_tell(records.borrow_and_update().clone())
    };
    let mut sign_of_life = interval(SIGN_OF_LIFE);
    sign_of_life.set_missed_tick_behavior(MissedTickBehavior::Delay);
    loop {
        let news = known.take_news(&to_tell(&mut records));
        if !news.is_empty() {
            connection.send(&Message::Records(news)).await?;
        }
        tokio::select! {
            changed = records.changed() => changed?,
            _ = sign_of_life.tick() => {
                connection.send(&Message::Records(Records::default())).await?;
            }
            message = connection.receive() => {
                let granted = match message? {
                    Message::Records(news) => {
                        known.note(&news);
                        node.learn(peer.id, news).await?;
                        continue;
                    }
                    Message::Give(wanted) => node.change(|own| own.give(&wanted, peer.id)).await?,
                    Message::Ask(question) => {
                        let result = answer(node, peer.id, question).await;
                        let records = known.take_news(&to_tell(&mut records));
                        connection.send(&Message::Reply { result, records }).await?;
                        continue;
                    }
                    Message::TakeOver => node.change(|own| own.agree()).await?,
                    _ => bail!("unexpected message"),
                };
                let records = known.take_news(&to_tell(&mut records));
                connection.send(&Message::Answer { granted, records }).await?;
            }
        }
    }
}

/// Asks another host a question, and learns what it knows. Returns whether it grants what was asked for.
pub async fn ask(node: &Node, host: HostId, question: &Message) -> Result<bool> {
    Ok(request(node, host, question).await? == Ok(Value::Bool(true)))
}

/// Asks any host a question, also this one.
pub async fn consult<T: DeserializeOwned>(
    node: &Node,
    host: HostId,
    question: &Question,
) -> Result<T> {
    let question = json!(question);
    let reply = if host == node.id {
        answer(node, host, question).await
    } else {
        request(node, host, &Message::Ask(question)).await?
    };
    Ok(serde_json::from_value(reply.map_err(anyhow::Error::msg)?)?)
}

/// Whether one of these hosts answers now. A host counts as connected for a while after its packets have stopped.
pub async fn any_answers(node: &Node, hosts: impl IntoIterator<Item = HostId>) -> bool {
    let harmless = Message::Ask(json!(Question::Needs(String::new())));
    let requests = hosts.into_iter().map(|host| request(node, host, &harmless));
    let mut replies = FuturesUnordered::from_iter(requests);
    while let Some(reply) = replies.next().await {
        if reply.is_ok() {
            return true;
        }
    }
    false
}

async fn request(node: &Node, host: HostId, question: &Message) -> Result<Result<Value, String>> {
    let records = node.records();
    let number = records.hosts.get(&host).context("unknown host")?.number;
    let (mut connection, peer) = connect(node, (address(number), PORT).into()).await?;
    if peer.id != host {
        bail!("another host has its address");
    }
    let records = Arc::unwrap_or_clone(node.to_tell(node.records()));
    connection.send(&Message::Records(records)).await?;
    connection.send(question).await?;
    loop {
        match connection.receive().await? {
            Message::Records(news) => node.learn(host, news).await?,
            Message::Answer { granted, records } => {
                node.learn(host, records).await?;
                return Ok(Ok(granted.into()));
            }
            Message::Reply { result, records } => {
                node.learn(host, records).await?;
                return Ok(result);
            }
            _ => bail!("unexpected message"),
        }
    }
}

/// Keeps a connection to a host that the user has named, whatever its address is at the moment.
pub async fn follow_named(node: Arc<Node>, host: String) {
    let mut last_error = String::new();
    let mut backoff = RETRY;
    loop {
        let followed = async {
            let addresses = lookup_host(host_port::split(&host)?)
                .await
                .context("cannot resolve its name")?;
            let mut failed = anyhow::anyhow!("its name has no address");
            for address in addresses {
                match connect(&node, address).await {
                    Ok(connected) => return Ok(connected),
                    Err(error) => failed = error,
                }
            }
            Err(failed)
        };
        match followed.await {
            // The same list of hosts can be given to all.
            Ok((_, peer)) if peer.started == node.own_record().started => return,
            Ok((connection, peer)) => {
                info!(host, name = peer.name, "joined the mesh");
                last_error.clear();
                backoff.reset();
                let _contact = node.add_contact(&peer, Direction::Outgoing);
                if let Err(error) = exchange(&node, connection, &peer).await {
                    info!(
                        host,
                        name = peer.name,
                        error = format!("{error:#}"),
                        "lost the connection to a mesh host: trying again"
                    );
                }
            }
            Err(error) => {
                let error = format!("{error:#}");
                if error != last_error {
                    warn!(
                        host,
                        error, "cannot join the mesh through this host: trying again"
                    );
                    last_error = error;
                }
            }
        }
        sleep(backoff.pause()).await;
    }
}

/// Keeps connections to all other members, through the tunnel.
pub async fn follow_members(node: Arc<Node>) {
    let mut records = node.follow_records();
    let mut tasks = JoinSet::new();
    let mut followed = BTreeMap::<(HostId, u16), AbortHandle>::new();
    loop {
        let members: BTreeMap<_, _> = {
            let records = records.borrow_and_update();
            let others = records.members().filter(|(id, _)| *id != node.id);
            others
                .map(|(id, host)| ((id, host.number), host.name.clone()))
                .collect()
        };
        followed.retain(|member, task| {
            let stays = members.contains_key(member);
            if !stays {
                task.abort();
            }
            stays
        });
        for ((id, number), name) in members {
            followed.entry((id, number)).or_insert_with(|| {
                tasks.spawn(boxed::future(follow_member(node.clone(), id, number, name)))
            });
        }
        while tasks.try_join_next().is_some() {}
        if records.changed().await.is_err() {
            return;
        }
    }
}

async fn follow_member(node: Arc<Node>, host: HostId, number: u16, name: String) {
    // Of two hosts, the one with the lower id connects.
    if host < node.id {
        return;
    }
    let mut backoff = RETRY;
    loop {
        let followed = async {
            let (connection, peer) = connect(&node, (address(number), PORT).into()).await?;
            if peer.id != host {
                bail!("another host has its address");
            }
            let _contact = node.add_contact(&peer, Direction::Outgoing);
            backoff.reset();
            exchange(&node, connection, &peer).await
        };
        if let Err(error) = followed.await {
            debug!(
                host = name,
                error = format!("{error:#}"),
                "no connection to a mesh host"
            );
        }
        sleep(backoff.pause()).await;
    }
}
