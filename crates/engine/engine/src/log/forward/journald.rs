//! The log driver `journald`: systemd's journal, by its native protocol.

use std::path::{Path, PathBuf};

use engine_types::id::short;
use engine_types::{Error, Result};

use crate::log::details::Details;
use crate::log::forward::driver::{Driver, Encode};
use crate::log::forward::message::Message;
use crate::log::forward::receiver::{Address, Packets};

const SOCKET: &str = "/run/systemd/journal/socket";

struct Journald;

pub(crate) fn driver() -> Driver {
    Driver::new(Address::Datagram(PathBuf::from(SOCKET)), Journald)
}

/// Fails on hosts without a journal.
pub(crate) fn check_host() -> Result<()> {
    match Path::new(SOCKET).exists() {
        true => Ok(()),
        false => Err(Error::system("journald is not enabled on this host")),
    }
}

impl Encode for Journald {
    fn encode(&self, messages: &[Message], container: &Details) -> Result<Packets> {
        Ok(Packets {
            packets: messages.iter().map(|m| entry(m, container)).collect(),
            answer: None,
        })
    }
}

fn entry(message: &Message, container: &Details) -> Vec<u8> {
    let mut entry = Vec::new();
    // Each field is its name, a newline, the length of its value, the value, and a newline.
    let mut field = |name: &str, value: &[u8]| {
        entry.extend_from_slice(name.as_bytes());
        entry.push(b'\n');
        entry.extend((value.len() as u64).to_le_bytes());
        entry.extend_from_slice(value);
        entry.push(b'\n');
    };
    field("MESSAGE", &message.text);
    field("PRIORITY", if message.stderr { b"3" } else { b"6" });
    field("CONTAINER_ID", short(&container.id).as_bytes());
    field("CONTAINER_ID_FULL", container.id.as_bytes());
    field("CONTAINER_NAME", container.name.as_bytes());
    field("CONTAINER_TAG", container.tag.as_bytes());
    field("SYSLOG_IDENTIFIER", container.tag.as_bytes());
    field("SYSLOG_TIMESTAMP", message.time.as_bytes());
    field("IMAGE_NAME", container.image.as_bytes());
    for (name, value) in &container.attributes {
        let name = field_name(name);
        if !name.is_empty() {
            field(&name, value.as_bytes());
        }
    }
    if let Some(part) = &message.part {
        field("CONTAINER_PARTIAL_ID", part.id.as_bytes());
        field(
            "CONTAINER_PARTIAL_ORDINAL",
            part.ordinal.to_string().as_bytes(),
        );
        field("CONTAINER_PARTIAL_LAST", part.last.to_string().as_bytes());
        if !part.last {
            field("CONTAINER_PARTIAL_MESSAGE", b"true");
        }
    }
    entry
}

/// The journal allows capital letters, digits and underscores, and reserves a leading underscore for itself.
fn field_name(name: &str) -> String {
    let name: String = name
        .chars()
        .map(|c| match c {
            'a'..='z' | 'A'..='Z' | '0'..='9' => c.to_ascii_uppercase(),
            _ => '_',
        })
        .collect();
    name.trim_start_matches('_').to_owned()
}
