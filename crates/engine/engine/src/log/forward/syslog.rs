//! The log driver `syslog`.

use std::path::PathBuf;

use engine_types::{Error, Result};

use crate::log::details::Details;
use crate::log::forward::address::{host_and_port, split_scheme};
use crate::log::forward::driver::{Driver, Encode};
use crate::log::forward::message::Message;
use crate::log::forward::receiver::{Address, Packets};
use crate::log::forward::tls::client_config;
use crate::model::log_options::Options;

pub(crate) const OPTIONS: &[&str] = &[
    "syslog-address",
    "syslog-facility",
    "syslog-format",
    "syslog-tls-ca-cert",
    "syslog-tls-cert",
    "syslog-tls-key",
    "syslog-tls-skip-verify",
];

/// Where syslog daemons listen on this host.
const LOCAL: &[&str] = &["/dev/log", "/var/run/syslog", "/var/run/log"];

/// Facilities by number
const FACILITIES: [&str; 24] = [
    "kern", "user", "mail", "daemon", "auth", "syslog", "lpr", "news", "uucp", "cron", "authpriv",
    "ftp", "", "", "", "", "local0", "local1", "local2", "local3", "local4", "local5", "local6",
    "local7",
];

struct Syslog {
    facility: usize,
    format: Format,
    /// Write each message's length before it (RFC 5425).
    framed: bool,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Format {
    /// Without a host name, as daemons on this host expect it.
    Local,
    Rfc3164,
    Rfc5424 {
        microseconds: bool,
    },
}

pub(crate) fn driver(options: Options<'_>) -> Result<Driver> {
    let address = address(options)?;
    let format = match options.text("syslog-format") {
        "" => Format::Local,
        "rfc3164" => Format::Rfc3164,
        "rfc5424" => Format::Rfc5424 {
            microseconds: false,
        },
        "rfc5424micro" => Format::Rfc5424 { microseconds: true },
        _ => return Err(Error::invalid("Invalid syslog format")),
    };
    let facility = match options.text("syslog-facility") {
        "" => 3,
        text => {
            let named = FACILITIES.iter().position(|name| *name == text);
            let number = || text.parse().ok().filter(|number| *number < 24);
            let invalid = || Error::invalid("invalid syslog facility");
            named.or_else(number).ok_or_else(invalid)?
        }
    };
    let framed = matches!(
        (&address, format),
        (Address::Tls(..), Format::Rfc5424 { .. })
    );
    Ok(Driver::new(
        address,
        Syslog {
            facility,
            format,
            framed,
        },
    ))
}

fn address(options: Options<'_>) -> Result<Address> {
    let text = options.text("syslog-address");
    if text.is_empty() {
        return Ok(Address::Local(LOCAL));
    }
    let (scheme, rest) = split_scheme(text);
    Ok(match scheme {
        "unix" => Address::Unix(PathBuf::from(rest)),
        "unixgram" => Address::Datagram(PathBuf::from(rest)),
        "udp" => Address::Udp(host_and_port(rest, 514)?),
        "tcp" => Address::Tcp(host_and_port(rest, 514)?),
        "tcp+tls" => {
            let [ca, cert, key] =
                ["ca-cert", "cert", "key"].map(|name| options.text(&format!("syslog-tls-{name}")));
            // As in Docker, this option counts whatever its value is.
            let insecure = options.get("syslog-tls-skip-verify").is_some();
            Address::Tls(
                host_and_port(rest, 514)?,
                client_config(ca, cert, key, insecure)?,
            )
        }
        _ => return Err(Error::invalid(format!("unsupported scheme: '{scheme}'"))),
    })
}

impl Encode for Syslog {
    fn encode(&self, messages: &[Message], container: &Details) -> Result<Packets> {
        let messages = messages.iter().filter(|message| !message.text.is_empty());
        Ok(Packets {
            packets: messages.map(|m| self.message(m, container)).collect(),
            answer: None,
        })
    }
}

impl Syslog {
    fn message(&self, message: &Message, container: &Details) -> Vec<u8> {
        let severity = if message.stderr { 3 } else { 6 };
        let priority = (self.facility << 3) | severity;
        let (tag, pid) = (&container.tag, std::process::id());
        let host = &container.hostname;
        let mut text = match self.format {
            Format::Local => format!("<{priority}>{} {tag}[{pid}]: ", short_time(&message.time)),
            Format::Rfc3164 => {
                let time = short_time(&message.time);
                format!("<{priority}>{time} {host} {tag}[{pid}]: ")
            }
            Format::Rfc5424 { microseconds } => {
                let time = long_time(&message.time, microseconds);
                format!("<{priority}>1 {time} {host} {tag} {pid} {tag} - ")
            }
        }
        .into_bytes();
        text.extend_from_slice(&message.text);
        text.push(b'\n');
        if self.framed {
            let length = format!("{} ", text.len());
            text.splice(..0, length.into_bytes());
        }
        text
    }
}

/// `Jan  2 15:04:05`, in the host's time zone.
fn short_time(time: &str) -> String {
    let local = time.get(..19).and_then(|time| time.parse().ok());
    let local: jiff::civil::DateTime = local.unwrap_or_default();
    local.strftime("%b %e %H:%M:%S").to_string()
}

/// `2006-01-02T15:04:05+01:00`, with microseconds if wanted.
fn long_time(time: &str, microseconds: bool) -> String {
    let (seconds, rest) = time.split_at_checked(19).unwrap_or((time, ""));
    let fraction = if microseconds { rest.get(..7) } else { None };
    let offset = rest.trim_start_matches(|c: char| c == '.' || c.is_ascii_digit());
    let offset = if offset == "+00:00" { "Z" } else { offset };
    format!("{seconds}{}{offset}", fraction.unwrap_or_default())
}
