//! IP addresses, prefixes and MAC addresses in the API's JSON.
//!
//! Docker 29's clients parse these fields strictly, and fail on a whole listing if one value is invalid. Requests, stored records,
//! images and Docker's nodes may all bring such values. So reading never fails, and writing gives the normal form or a blank:
//!
//! | text | read as | in an answer | in messages and [`to_json_verbatim`] |
//! |---|---|---|---|
//! | `FD00:0::1` | [`Parsed::Valid`] | `fd00::1` | `fd00::1` |
//! | `pihole` | [`Parsed::Invalid`] | blank | `pihole` |
//! | blank, `null` | [`Parsed::Empty`] | blank | blank |
//!
//! The code that uses a value refuses an invalid one, because only it knows whether the value counts.

use std::cell::Cell;
use std::fmt;
use std::net::{IpAddr, Ipv6Addr};

use ipnet::IpNet;
use packet_types::Mac;
use serde::{Deserialize, Deserializer, Serialize, Serializer};

use crate::go::OmitEmpty;

/// Go's `netip.Addr`.
pub type Addr = Parsed<IpAddr>;
/// Go's `netip.Prefix`: an address with a prefix length. Its host bits may be set.
pub type Prefix = Parsed<IpNet>;
/// Docker's `network.HardwareAddr`.
pub type HardwareAddr = Parsed<Mac>;
/// Go's `netip.Addr` for a name server, which may have a zone.
pub type Nameserver = Parsed<ZonedIp>;

/// A field whose text has been parsed as a `T`.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub enum Parsed<T> {
    #[default]
    Empty,
    Valid(T),
    /// The text, so that an error can name it.
    Invalid(Box<str>),
}

/// A value that Go parses from what [`fmt::Display`] writes.
pub trait Value: Clone + fmt::Display {
    fn parse(text: &str) -> Option<Self>;
}

impl Value for IpAddr {
    fn parse(text: &str) -> Option<Self> {
        text.parse().ok()
    }
}

impl Value for IpNet {
    /// Reads IPv4 octets with leading zeros as decimal, because stored networks may have them.
    fn parse(text: &str) -> Option<Self> {
        let (address, length) = text.split_once('/')?;
        if address.contains(':') || address.contains('+') {
            return text.parse().ok();
        }
        let octets = address.split('.').map(|octet| octet.parse().ok());
        let octets: Vec<u8> = octets.collect::<Option<_>>()?;
        let address = IpAddr::from(<[u8; 4]>::try_from(octets).ok()?);
        format!("{address}/{length}").parse().ok()
    }
}

impl Value for Mac {
    fn parse(text: &str) -> Option<Self> {
        Mac::parse(text)
    }
}

/// An IP address. An IPv6 address may have a zone: `fe80::1%eth0`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ZonedIp {
    ip: IpAddr,
    zone: Option<Box<str>>,
}

impl Value for ZonedIp {
    fn parse(text: &str) -> Option<Self> {
        let Some((ip, zone)) = text.split_once('%') else {
            let ip = text.parse().ok()?;
            return Some(Self { ip, zone: None });
        };
        let ip = ip.parse::<Ipv6Addr>().ok()?.into();
        let is_interface = (1..=15).contains(&zone.len()) && !zone.contains(char::is_whitespace);
        let zone = Some(zone.into());
        is_interface.then_some(Self { ip, zone })
    }
}

impl fmt::Display for ZonedIp {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.zone {
            Some(zone) => write!(f, "{}%{zone}", self.ip),
            None => self.ip.fmt(f),
        }
    }
}

impl<T: Value> Parsed<T> {
    /// Returns the value if it is valid.
    pub fn get(&self) -> Option<T> {
        match self {
            Self::Valid(value) => Some(value.clone()),
            _ => None,
        }
    }

    pub fn is_empty(&self) -> bool {
        matches!(self, Self::Empty)
    }

    pub fn is_valid(&self) -> bool {
        matches!(self, Self::Valid(_))
    }

    pub fn is_invalid(&self) -> bool {
        matches!(self, Self::Invalid(_))
    }

    /// Parses `part` of a text. If that is invalid, the whole text is kept.
    fn from_part(part: &str, text: &str) -> Self {
        match T::parse(part) {
            Some(value) => Self::Valid(value),
            None if text.is_empty() => Self::Empty,
            None => Self::Invalid(text.into()),
        }
    }
}

impl Addr {
    /// Parses an address, and ignores a prefix length behind it.
    pub fn without_prefix(text: &str) -> Self {
        Self::from_part(text.split_once('/').map_or(text, |(ip, _)| ip), text)
    }
}

impl Prefix {
    /// Whether this is a valid prefix of IPv6 if `v6` is set, or else of IPv4.
    pub fn is_of_family(&self, v6: bool) -> bool {
        self.get().is_some_and(|net| net.addr().is_ipv6() == v6)
    }
}

impl<T: Value> From<T> for Parsed<T> {
    fn from(value: T) -> Self {
        Self::Valid(value)
    }
}

impl<T: Value> From<Option<T>> for Parsed<T> {
    fn from(value: Option<T>) -> Self {
        value.map_or(Self::Empty, Self::Valid)
    }
}

impl<T: Value> From<&str> for Parsed<T> {
    fn from(text: &str) -> Self {
        Self::from_part(text, text)
    }
}

impl<T: Value + PartialEq> PartialEq<&str> for Parsed<T> {
    fn eq(&self, text: &&str) -> bool {
        *self == Self::from_part(text, text)
    }
}

impl<T: Value> fmt::Display for Parsed<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Empty => Ok(()),
            Self::Valid(value) => value.fmt(f),
            Self::Invalid(text) => text.fmt(f),
        }
    }
}

impl<T: Value> OmitEmpty for Parsed<T> {
    fn omit(&self) -> bool {
        self.is_empty() || (self.is_invalid() && !is_verbatim())
    }
}

impl<T: Value> Serialize for Parsed<T> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        if self.omit() {
            serializer.serialize_str("")
        } else {
            serializer.collect_str(self)
        }
    }
}

impl<'de, T: Value> Deserialize<'de> for Parsed<T> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let text: String = crate::null_default(deserializer)?;
        Ok(text.as_str().into())
    }
}

/// Reads an endpoint's static address, which Compose files often give with the subnet's prefix length.
pub(crate) fn without_prefix<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Addr, D::Error> {
    let text: String = crate::null_default(deserializer)?;
    Ok(Addr::without_prefix(&text))
}

/// Reads the host's address of a published port, which some clients send as in `-p [::1]:80:80`.
pub(crate) fn without_brackets<'de, D: Deserializer<'de>>(
    deserializer: D,
) -> Result<Addr, D::Error> {
    let text: String = crate::null_default(deserializer)?;
    Ok(Addr::from_part(text.trim_matches(['[', ']']), &text))
}

thread_local! {
    /// Set during [`to_json_verbatim`]. Serde has no other way to pass an option to a field.
    static VERBATIM: Cell<bool> = const { Cell::new(false) };
}

pub(crate) fn is_verbatim() -> bool {
    VERBATIM.get()
}

/// Writes JSON that keeps invalid addresses and ports: for a record, or a request that goes on to another node. A blank means
/// something else there. For example, a port whose address is blank is published on all addresses.
pub fn to_json_verbatim(value: &impl Serialize) -> serde_json::Result<Vec<u8>> {
    let _restore = std::mem::DropGuard::new(VERBATIM.replace(true), |before| VERBATIM.set(before));
    serde_json::to_vec(value)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::container::{CreateRequest, PortBinding};
    use crate::from_json;

    fn answer<T: Value>(text: &str) -> serde_json::Value {
        json!(Parsed::<T>::from(text))
    }

    #[test]
    fn answers_have_the_normal_form_or_a_blank() {
        assert_eq!(answer::<IpAddr>("FD00:0::1"), "fd00::1");
        assert_eq!(answer::<IpNet>("010.1.0.0/16"), "10.1.0.0/16");
        assert_eq!(answer::<IpNet>("10.1.0.5/16"), "10.1.0.5/16");
        assert_eq!(answer::<Mac>("02-42:AC-11-00-02"), "02:42:ac:11:00:02");
        assert_eq!(answer::<ZonedIp>("FE80::1%eth0"), "fe80::1%eth0");
        for text in [
            "pihole",
            " 1.1.1.1",
            "1.1.1",
            "1.1.1.1:53",
            "1.1.1.1%eth0",
            "fe80::1%",
        ] {
            assert_eq!(answer::<IpAddr>(text), "");
            assert_eq!(answer::<IpNet>(text), "");
            assert_eq!(answer::<Mac>(text), "");
            assert_eq!(answer::<ZonedIp>(text), "");
            assert_eq!(Addr::from(text).to_string(), text);
        }
    }

    #[test]
    fn a_host_address_may_have_brackets() {
        let binding: PortBinding = from_json(br#"{"HostIp": "[::1]"}"#).unwrap();
        assert_eq!(json!(binding)["HostIp"], "::1");
    }

    #[test]
    fn only_verbatim_json_keeps_invalid_values() {
        let sent = json!({
            "MacAddress": "odd", "ExposedPorts": {"odd": {}},
            "HostConfig": {"Dns": ["odd"], "PortBindings": {"80/tcp": [{"HostIp": "odd"}], "odd": []}},
            "NetworkingConfig": {"EndpointsConfig": {"n": {
                "IPAMConfig": {"IPv4Address": "odd/24", "IPv6Address": "odd", "LinkLocalIPs": ["odd"]},
                "MacAddress": "odd", "Gateway": "odd", "IPAddress": "odd", "IPv6Gateway": "odd", "GlobalIPv6Address": "odd",
            }}},
        });
        let request: CreateRequest = from_json(sent.to_string().as_bytes()).unwrap();
        let verbatim = String::from_utf8(to_json_verbatim(&request).unwrap()).unwrap();
        let count = |text: &str| text.matches("odd").count();
        assert_eq!(count(&verbatim), count(&sent.to_string()), "{verbatim}");
        let answer = json!(request).to_string();
        assert!(!answer.contains("odd"), "{answer}");
    }
}
