//! The log driver `fluentd`, for Fluentd and Fluent Bit: messages in MessagePack, by the forward protocol.

use std::path::PathBuf;
use std::time::Duration;

use engine_types::syntax::parse_duration;
use engine_types::{Error, Result, id};
use rmp::encode as msgpack;

use crate::error::Doing;
use crate::log::details::Details;
use crate::log::forward::address::{host_and_port, split_scheme};
use crate::log::forward::driver::{Driver, Encode};
use crate::log::forward::message::Message;
use crate::log::forward::receiver::{Address, Packets};
use crate::log::forward::tls::client_config;
use crate::model::log_options::Options;
use crate::size::parse_size;

pub(crate) const OPTIONS: &[&str] = &[
    "fluentd-address",
    "fluentd-async",
    "fluentd-async-reconnect-interval",
    "fluentd-buffer-limit",
    "fluentd-max-retries",
    "fluentd-read-timeout",
    "fluentd-request-ack",
    "fluentd-retry-wait",
    "fluentd-sub-second-precision",
    "fluentd-write-timeout",
];

const WHAT: &str = "encode messages for Fluentd";

struct Fluentd {
    /// Send times with nanoseconds.
    precise: bool,
    /// Ask the receiver to confirm what it has got.
    confirm: bool,
}

pub(crate) fn driver(options: Options<'_>) -> Result<Driver> {
    let text = options.text("fluentd-address");
    let invalid = |error: Error| error.context(format!("invalid fluentd-address ({text})"));
    let address = address(text).map_err(invalid)?;
    let time = |name: &'static str| {
        options.parse(name, |text| {
            let nanos = parse_duration(text).and_then(|nanos| u64::try_from(nanos).ok());
            let time = nanos.map(Duration::from_nanos);
            time.ok_or_else(|| Error::invalid(format!("invalid value for {name}: {text}")))
        })
    };
    // The log's files are the buffer, and sending never keeps the container waiting.
    options.parse("fluentd-buffer-limit", parse_size)?;
    options.bool("fluentd-async")?;
    let fluentd = Fluentd {
        precise: options.bool("fluentd-sub-second-precision")? == Some(true),
        confirm: options.bool("fluentd-request-ack")? == Some(true),
    };
    let mut driver = Driver::new(address, fluentd);
    let reconnect = time("fluentd-async-reconnect-interval")?.filter(|time| !time.is_zero());
    let range = Duration::from_millis(100)..=Duration::from_secs(10);
    if reconnect.is_some_and(|time| !range.contains(&time)) {
        return Err(Error::invalid(
            "invalid value for fluentd-async-reconnect-interval: must be between 100ms and 10s",
        ));
    }
    driver.reconnect = reconnect;
    driver.retries.wait = time("fluentd-retry-wait")?.unwrap_or(driver.retries.wait);
    driver.retries.limit = options.parse("fluentd-max-retries", |text| {
        let invalid = || Error::invalid(format!("invalid value for fluentd-max-retries: {text}"));
        text.parse().map_err(|_| invalid())
    })?;
    let timeouts = [
        time("fluentd-write-timeout")?,
        time("fluentd-read-timeout")?,
    ];
    let timeout = timeouts.into_iter().flatten().max();
    driver.timeout = timeout
        .filter(|time| !time.is_zero())
        .unwrap_or(driver.timeout);
    Ok(driver)
}

fn address(text: &str) -> Result<Address> {
    let (scheme, rest) = split_scheme(text);
    let host = || match host_and_port(rest, 24224) {
        Ok((host, port)) if host.is_empty() => Ok(("127.0.0.1".to_owned(), port)),
        other => other,
    };
    match scheme {
        "" | "tcp" => Ok(Address::Tcp(host()?)),
        "tls" => Ok(Address::Tls(host()?, client_config("", "", "", false)?)),
        "unix" if rest.trim_matches('/').is_empty() => Err(Error::invalid("path is empty")),
        "unix" => Ok(Address::Unix(PathBuf::from(rest))),
        _ => Err(Error::invalid(format!("unsupported scheme: '{scheme}'"))),
    }
}

impl Encode for Fluentd {
    /// `[tag, [[time, record], …], {"chunk": id}]`
    fn encode(&self, messages: &[Message], container: &Details) -> Result<Packets> {
        let mut packet = Vec::new();
        let to = &mut packet;
        array(to, 2 + usize::from(self.confirm))?;
        string(to, container.tag.as_bytes())?;
        array(to, messages.len())?;
        for message in messages {
            array(to, 2)?;
            self.time(to, message)?;
            record(to, message, container)?;
        }
        let mut answer = None;
        if self.confirm {
            let chunk = id::random()?;
            map(to, 1)?;
            string(to, b"chunk")?;
            string(to, chunk.as_bytes())?;
            answer = Some(chunk.into_bytes());
        }
        Ok(Packets {
            packets: vec![packet],
            answer,
        })
    }
}

impl Fluentd {
    fn time(&self, to: &mut Vec<u8>, message: &Message) -> Result<()> {
        let time = message.timestamp();
        let seconds = u32::try_from(time.as_second()).unwrap_or(0);
        if !self.precise {
            return msgpack::write_uint(to, seconds.into())
                .doing(WHAT)
                .map(drop);
        }
        let nanos = u32::try_from(time.subsec_nanosecond()).unwrap_or(0);
        msgpack::write_ext_meta(to, 8, 0).doing(WHAT)?;
        to.extend(seconds.to_be_bytes());
        to.extend(nanos.to_be_bytes());
        Ok(())
    }
}

fn record(to: &mut Vec<u8>, message: &Message, container: &Details) -> Result<()> {
    let name = format!("/{}", container.name);
    let mut fields: Vec<(&str, &[u8])> = vec![
        ("container_id", container.id.as_bytes()),
        ("container_name", name.as_bytes()),
        ("source", message.source().as_bytes()),
        ("log", &message.text),
    ];
    let attributes = container.attributes.iter();
    fields.extend(attributes.map(|(name, value)| (name.as_str(), value.as_bytes())));
    let ordinal = message.part.as_ref().map(|part| part.ordinal.to_string());
    if let (Some(part), Some(ordinal)) = (&message.part, &ordinal) {
        fields.extend([
            ("partial_message", &b"true"[..]),
            ("partial_id", part.id.as_bytes()),
            ("partial_ordinal", ordinal.as_bytes()),
            ("partial_last", if part.last { b"true" } else { b"false" }),
        ]);
    }
    map(to, fields.len())?;
    for (name, value) in fields {
        string(to, name.as_bytes())?;
        string(to, value)?;
    }
    Ok(())
}

fn length(length: usize) -> Result<u32> {
    u32::try_from(length).doing(WHAT)
}

fn array(to: &mut Vec<u8>, items: usize) -> Result<()> {
    msgpack::write_array_len(to, length(items)?)
        .doing(WHAT)
        .map(drop)
}

fn map(to: &mut Vec<u8>, entries: usize) -> Result<()> {
    msgpack::write_map_len(to, length(entries)?)
        .doing(WHAT)
        .map(drop)
}

/// Writes text that need not be UTF-8, as Go does.
fn string(to: &mut Vec<u8>, text: &[u8]) -> Result<()> {
    msgpack::write_str_len(to, length(text.len())?).doing(WHAT)?;
    to.extend_from_slice(text);
    Ok(())
}
