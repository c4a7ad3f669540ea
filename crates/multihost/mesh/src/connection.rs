//! Messages between two hosts over TLS: a length, and JSON.
//!
//! Unknown fields and unknown kinds of messages are ignored. [`Hello::protocol`] says which kinds a
//! host answers.

use std::net::SocketAddr;
use std::time::Duration;

use anyhow::{Context as _, Result, bail};
use futures_util::{SinkExt as _, StreamExt as _};
use serde::{Deserialize, Serialize};
use serde_json::Value;
use tokio::net::TcpStream;
use tokio::time::{Instant, timeout, timeout_at};
use tokio_util::bytes::Bytes;
use tokio_util::codec::{Framed, LengthDelimitedCodec};

use crate::address::HostId;
use crate::handshake::{Stream, Tls, export};
use crate::member::Wanted;
use crate::records::Records;

/// The version of the protocol. In 2 the daemons make the packet keys, and in 3 the tunnels.
pub const PROTOCOL: u32 = 3;
/// Longest message. The records of a thousand hosts and networks need a tenth of it.
const MAX_MESSAGE: usize = 16 << 20;
pub const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
/// Both sides send something more often than this.
const SILENCE_TIMEOUT: Duration = Duration::from_secs(12);

#[derive(Debug, Serialize, Deserialize)]
pub enum Message {
    /// The first message of both sides.
    Hello(Hello),
    /// Instead of `Hello`, with the reason.
    Refused(String),
    /// Records that the receiver does not have yet; empty as a sign of life.
    Records(Records),
    /// Asks for addresses.
    Give(Wanted),
    /// Asks whether the sender may take over the addresses of removed hosts.
    TakeOver,
    /// The answer to the last two, with all records that the receiver does not have yet.
    Answer { granted: bool, records: Records },
    /// One of the questions in `answers.rs`.
    Ask(Value),
    /// The answer to that, likewise with records.
    Reply {
        result: Result<Value, String>,
        records: Records,
    },
}

impl Message {
    const KINDS: [&str; 8] = [
        "Hello", "Refused", "Records", "Give", "TakeOver", "Answer", "Ask", "Reply",
    ];

    /// Returns `None` for a kind of message that only newer releases know.
    pub fn decode(bytes: &[u8]) -> serde_json::Result<Option<Self>> {
        serde_json::from_slice(bytes).map(Some).or_else(|error| {
            let message: Value = serde_json::from_slice(bytes)?;
            let is_kind = |kind: &&str| message == *kind || message.get(kind).is_some();
            if Self::KINDS.iter().any(is_kind) {
                return Err(error);
            }
            Ok(None)
        })
    }
}

/// How a host introduces itself.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Hello {
    /// The newest version of the protocol that the sender speaks.
    #[serde(default = "first_protocol")]
    pub protocol: u32,
    /// The connection is only for a new packet key. This is the generation of the sender's last.
    pub key_generation: Option<u64>,
    pub id: HostId,
    /// See [`crate::records::Host::started`].
    pub started: u64,
    pub name: String,
    /// Address by which the sender reaches the receiver, or sees it.
    pub your_address: SocketAddr,
}

fn first_protocol() -> u32 {
    1
}

pub struct Connection {
    frames: Framed<Stream, LengthDelimitedCodec>,
    /// When the last message arrived.
    heard: Instant,
}

impl Connection {
    pub async fn connect(address: SocketAddr, tls: &Tls) -> Result<Self> {
        let stream = timeout(CONNECT_TIMEOUT, tls.connect(address)).await;
        Ok(Self::new(stream.context("no answer")??))
    }

    pub async fn accept(stream: TcpStream, tls: &Tls) -> Result<Self> {
        let stream = timeout(CONNECT_TIMEOUT, tls.accept(stream)).await;
        Ok(Self::new(stream.context("no answer")??))
    }

    /// A secret for packet keys, which only the two ends of this connection know.
    pub fn packet_secret(&self) -> Result<[u8; 32]> {
        export(self.frames.get_ref(), "packets")
    }

    fn new(stream: Stream) -> Self {
        let codec = LengthDelimitedCodec::builder()
            .max_frame_length(MAX_MESSAGE)
            .new_codec();
        Self {
            frames: Framed::new(stream, codec),
            heard: Instant::now(),
        }
    }

    pub async fn send(&mut self, message: &Message) -> Result<()> {
        let frame = Bytes::from(serde_json::to_vec(message)?);
        let sent = timeout(SILENCE_TIMEOUT, self.frames.send(frame)).await;
        Ok(sent.context("the host has stopped answering")??)
    }

    /// Can be cancelled without losing a message.
    pub async fn receive(&mut self) -> Result<Message> {
        loop {
            let frame = timeout_at(self.heard + SILENCE_TIMEOUT, self.frames.next()).await;
            let frame = frame.context("the host has stopped answering")?;
            self.heard = Instant::now();
            let Some(frame) = frame else {
                bail!("the host has closed the connection");
            };
            if let Some(message) = Message::decode(&frame?)? {
                return Ok(message);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::handshake::tests::{listen, tls};

    #[tokio::test]
    async fn unknown_messages_and_fields_do_not_end_a_connection() {
        let ((listener, address), tls) = (listen().await, tls(1));
        let accept = async { Connection::accept(listener.accept().await?.0, &tls).await };
        let (here, there) = tokio::join!(accept, Connection::connect(address, &tls));
        let (mut here, mut there) = (here.unwrap(), there.unwrap());
        for message in [
            r#""Dance""#,
            r#"{"Sing":{"loud":true}}"#,
            r#"{"Hello":{"id":7,"started":1,"name":"h","your_address":"192.0.2.1:1","mood":2}}"#,
            r#"{"Give":"damaged"}"#,
        ] {
            there.frames.send(Bytes::from(message)).await.unwrap();
        }
        let hello = here.receive().await.unwrap();
        assert!(matches!(hello, Message::Hello(Hello { protocol: 1, .. })));
        assert!(here.receive().await.is_err());
    }
}
