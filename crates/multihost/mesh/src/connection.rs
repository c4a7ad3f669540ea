//! Messages between two hosts over TLS: a length, and JSON.
//!
//! Unknown fields and unknown kinds of messages are ignored. A host with an earlier [`Hello::protocol`] is refused.

use std::net::SocketAddr;
use std::time::Duration;

use anyhow::{Context as _, Result, bail, ensure};
use futures_util::{SinkExt as _, StreamExt as _};
use serde::{Deserialize, Serialize};
use serde_json::Value;
use tokio::net::TcpStream;
use tokio::time::{Instant, timeout, timeout_at};
use tokio_util::bytes::Bytes;
use tokio_util::codec::{Framed, LengthDelimitedCodec};

use crate::address::HostId;
use crate::handshake::{Refusal, Stream, Tls};
use crate::member::Wanted;
use crate::records::Records;

/// The version of the protocol.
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
    /// Instead of `Hello`, with the reason. The receiver takes itself for removed from the mesh.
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
    pub protocol: u32,
    pub id: HostId,
    /// See [`crate::records::Host::started`].
    pub started: u64,
    pub name: String,
    /// Address by which the sender reaches the receiver, or sees it.
    pub your_address: SocketAddr,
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
            let Some(message) = Message::decode(&frame?)? else {
                continue;
            };
            if let Message::Hello(hello) = &message {
                ensure!(hello.protocol >= PROTOCOL, Refusal::TooOld);
            }
            return Ok(message);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::assert_matches;

    use serde_json::json;

    use super::*;
    use crate::handshake::tests::{listen, tls};

    /// Returns a connection on which these messages have been sent, and its other end.
    async fn receiving(messages: &[&str]) -> [Connection; 2] {
        let ((listener, address), tls) = (listen().await, tls(1));
        let accept = async { Connection::accept(listener.accept().await?.0, &tls).await };
        let (here, there) = tokio::join!(accept, Connection::connect(address, &tls));
        let mut there = there.unwrap();
        for message in messages {
            let frame = Bytes::copy_from_slice(message.as_bytes());
            there.frames.send(frame).await.unwrap();
        }
        [here.unwrap(), there]
    }

    fn hello(protocol: u32) -> String {
        let hello = json!({"protocol": protocol, "id": 7, "started": 1, "name": "h",
                           "your_address": "192.0.2.1:1", "key_generation": 2});
        json!({"Hello": hello}).to_string()
    }

    #[tokio::test]
    async fn unknown_messages_and_fields_do_not_end_a_connection() {
        let [mut here, _there] = receiving(&[
            r#""Dance""#,
            r#"{"Sing":{"loud":true}}"#,
            &hello(PROTOCOL),
            r#"{"Give":"damaged"}"#,
        ])
        .await;
        assert_matches!(here.receive().await, Ok(Message::Hello(_)));
        assert!(here.receive().await.is_err());
    }

    #[tokio::test]
    async fn only_a_host_with_an_earlier_protocol_is_refused() {
        let [mut here, _there] = receiving(&[&hello(PROTOCOL + 1), &hello(PROTOCOL - 1)]).await;
        assert_matches!(here.receive().await, Ok(Message::Hello(_)));
        let error = here.receive().await.unwrap_err();
        assert_eq!(error.downcast_ref(), Some(&Refusal::TooOld));
        assert!(error.to_string().contains("through each release"));
    }
}
