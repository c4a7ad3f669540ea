//! The log driver `gelf`, for Graylog and Logstash.

use std::io::Write;
use std::time::Duration;

use engine_types::{Error, Result};
use flate2::Compression;
use flate2::write::{GzEncoder, ZlibEncoder};
use serde_json::{Map, Value, json};

use crate::error::Doing;
use crate::log::details::Details;
use crate::log::forward::address::{host_and_port, split_scheme};
use crate::log::forward::driver::{Driver, Encode};
use crate::log::forward::message::Message;
use crate::log::forward::receiver::{Address, Packets};
use crate::model::log_options::Options;

pub(crate) const OPTIONS: &[&str] = &[
    "gelf-address",
    "gelf-compression-level",
    "gelf-compression-type",
    "gelf-tcp-max-reconnect",
    "gelf-tcp-reconnect-delay",
];

/// Size in bytes of a datagram; its header included.
const CHUNK: usize = 1420;
const CHUNK_HEADER: usize = 12;
const MAX_CHUNKS: usize = 128;

enum Gelf {
    Tcp,
    Udp(Type, Compression),
}

#[derive(Clone, Copy)]
enum Type {
    Gzip,
    Zlib,
    None,
}

pub(crate) fn driver(options: Options<'_>) -> Result<Driver> {
    let text = options.text("gelf-address");
    if text.is_empty() {
        return Err(Error::invalid("gelf-address is a required parameter"));
    }
    let (scheme, host) = split_scheme(text);
    if !matches!(scheme, "udp" | "tcp") {
        return Err(Error::invalid("gelf: endpoint needs to be TCP or UDP"));
    }
    let host = match host_and_port(host, 0) {
        Ok((host, port @ 1..)) => (host, port),
        _ => {
            return Err(Error::invalid(
                "gelf: please provide gelf-address as proto://host:port",
            ));
        }
    };
    let unknown = |option: &str, value: &str| {
        let text = format!("unknown value {value:?} for log opt {option:?} for gelf log driver");
        Error::invalid(text)
    };
    let level = options.parse("gelf-compression-level", |text| {
        let level = text.parse().ok().filter(|level| (-1..=9).contains(level));
        level.ok_or_else(|| unknown("gelf-compression-level", text))
    })?;
    let kind = options.parse("gelf-compression-type", |text| match text {
        "gzip" => Ok(Type::Gzip),
        "zlib" => Ok(Type::Zlib),
        "none" => Ok(Type::None),
        _ => Err(unknown("gelf-compression-type", text)),
    })?;
    let number = |name: &'static str| {
        options.parse(name, |text| {
            let number = text.parse::<u32>().ok();
            number.ok_or_else(|| Error::invalid(format!("{name:?} must be a positive integer")))
        })
    };
    let (reconnects, delay) = (
        number("gelf-tcp-max-reconnect")?,
        number("gelf-tcp-reconnect-delay")?,
    );
    if scheme == "tcp" {
        if level.is_some() || kind.is_some() {
            return Err(Error::invalid("compression is only supported on UDP"));
        }
        let mut driver = Driver::new(Address::Tcp(host), Gelf::Tcp);
        driver.retries.limit = reconnects;
        let delay = delay.map(|seconds| Duration::from_secs(seconds.into()));
        driver.retries.wait = delay.unwrap_or(driver.retries.wait);
        return Ok(driver);
    }
    for (name, value) in [
        ("gelf-tcp-max-reconnect", reconnects),
        ("gelf-tcp-reconnect-delay", delay),
    ] {
        if value.is_some() {
            return Err(Error::invalid(format!("{name:?} is only valid for TCP")));
        }
    }
    let level: Option<i32> = level;
    let level = level.and_then(|level| u32::try_from(level).ok());
    let level = level.map_or(Compression::fast(), Compression::new);
    let gelf = Gelf::Udp(kind.unwrap_or(Type::Gzip), level);
    Ok(Driver::new(Address::Udp(host), gelf))
}

impl Encode for Gelf {
    fn encode(&self, messages: &[Message], container: &Details) -> Result<Packets> {
        let mut packets = Vec::new();
        for message in messages.iter().filter(|message| !message.text.is_empty()) {
            let mut text =
                serde_json::to_vec(&fields(message, container)).doing("encode a message")?;
            match self {
                Self::Tcp => {
                    text.push(0);
                    packets.push(text);
                }
                Self::Udp(kind, level) => {
                    let packed = compress(text, *kind, *level).doing("compress a message")?;
                    chunk(packed, &mut packets)?;
                }
            }
        }
        Ok(Packets {
            packets,
            answer: None,
        })
    }
}

fn fields(message: &Message, container: &Details) -> Map<String, Value> {
    let milliseconds = message.timestamp().as_millisecond();
    let mut fields = Map::new();
    let mut set = |name: &str, value: Value| fields.insert(name.to_owned(), value);
    set("version", json!("1.1"));
    set("host", json!(container.hostname));
    set(
        "short_message",
        json!(String::from_utf8_lossy(&message.text)),
    );
    set("timestamp", json!(milliseconds as f64 / 1000.0));
    set("level", json!(if message.stderr { 3 } else { 6 }));
    set("_container_id", json!(container.id));
    set("_container_name", json!(container.name));
    set("_image_id", json!(container.image_id));
    set("_image_name", json!(container.image));
    set("_command", json!(container.command));
    set("_tag", json!(container.tag));
    set("_created", json!(container.created));
    for (name, value) in &container.attributes {
        set(&format!("_{}", name.trim_prefix('_')), json!(value));
    }
    fields
}

fn compress(text: Vec<u8>, kind: Type, level: Compression) -> std::io::Result<Vec<u8>> {
    match kind {
        Type::None => Ok(text),
        Type::Gzip => {
            let mut encoder = GzEncoder::new(Vec::new(), level);
            encoder.write_all(&text)?;
            encoder.finish()
        }
        Type::Zlib => {
            let mut encoder = ZlibEncoder::new(Vec::new(), level);
            encoder.write_all(&text)?;
            encoder.finish()
        }
    }
}

/// Divides a message that is too long for one datagram.
fn chunk(message: Vec<u8>, packets: &mut Vec<Vec<u8>>) -> Result<()> {
    if message.len() <= CHUNK {
        packets.push(message);
        return Ok(());
    }
    let chunks = message.chunks(CHUNK - CHUNK_HEADER);
    let count = u8::try_from(chunks.len()).unwrap_or(u8::MAX);
    if usize::from(count) > MAX_CHUNKS {
        tracing::warn!("dropped a log message that is too long for GELF");
        return Ok(());
    }
    let mut id = [0; 8];
    getrandom::fill(&mut id).doing("create a message id")?;
    for (number, chunk) in (0..count).zip(chunks) {
        packets.push([&[0x1e, 0x0f], &id[..], &[number, count], chunk].concat());
    }
    Ok(())
}
