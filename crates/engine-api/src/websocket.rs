//! Attach by websocket, for browsers: each message carries a part of the process's raw input or output.

use std::future::ready;
use std::io;

use axum::extract::ws::{Message, WebSocket};
use bytes::Bytes;
use engine::Attached;
use futures_util::{SinkExt, StreamExt};
use tokio_util::io::{CopyToBytes, SinkWriter, StreamReader};

use crate::detach::DetachKeys;
use crate::framing::Framing;
use crate::hijack::copy;

/// Connects the client to the process until one of them ends, or the user types the detach keys.
pub async fn connect(socket: WebSocket, attached: Attached, keys: DetachKeys) {
    let (sink, messages) = socket.split();
    let input = messages.filter_map(|message| {
        ready(match message {
            Ok(Message::Binary(bytes)) => Some(Ok(bytes)),
            Ok(Message::Text(text)) => Some(Ok(Bytes::from(text))),
            Ok(_) => None,
            Err(error) => Some(Err(io::Error::other(error))),
        })
    });
    let output = sink
        .sink_map_err(io::Error::other)
        .with(|bytes: Bytes| ready(Ok::<_, io::Error>(Message::Binary(bytes))));
    // Websockets have messages already, so the output needs no frames.
    let framing = Framing { tty: true };
    let (reader, writer) = (
        StreamReader::new(input),
        SinkWriter::new(CopyToBytes::new(output)),
    );
    copy(reader, writer, ready(()), attached, framing, keys).await;
}
