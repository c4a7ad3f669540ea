//! Domain names: encoded as labels, and as text.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use super::header::{HEADER, u16_at};

/// Maximum length of an encoded name, including the root label.
const MAX_NAME: usize = 255;

/// Parses the address in a name that ends with `in-addr.arpa` or `ip6.arpa`.
pub(crate) fn reverse_address(name: &str) -> Option<IpAddr> {
    if let Some(octets) = name.strip_suffix(".in-addr.arpa") {
        let mut bytes = [0u8; 4];
        let mut labels = octets.split('.');
        for byte in bytes.iter_mut().rev() {
            *byte = labels.next()?.parse().ok()?;
        }
        return labels
            .next()
            .is_none()
            .then_some(IpAddr::V4(Ipv4Addr::from(bytes)));
    }
    let nibbles = name.strip_suffix(".ip6.arpa")?;
    let mut bits = 0u128;
    let mut labels = nibbles.split('.');
    for place in 0..32 {
        let label = labels.next().filter(|label| label.len() == 1)?;
        bits |= u128::from(u8::from_str_radix(label, 16).ok()?) << (4 * place);
    }
    labels
        .next()
        .is_none()
        .then_some(IpAddr::V6(Ipv6Addr::from_bits(bits)))
}

/// Returns where the question's name ends. Compression is an error: there is no earlier name to point to.
pub(super) fn question_name_end(bytes: &[u8]) -> Option<usize> {
    let mut at = HEADER;
    loop {
        let length = usize::from(*bytes.get(at)?);
        at += 1 + length;
        if length > 63 || at - HEADER > MAX_NAME {
            return None;
        }
        if length == 0 {
            return Some(at);
        }
    }
}

pub(super) fn skip_name(bytes: &[u8], mut at: usize) -> Option<usize> {
    loop {
        let length = *bytes.get(at)?;
        match length {
            0 => return Some(at + 1),
            1..=63 => at += 1 + usize::from(length),
            0xc0.. => return Some(at + 2),
            _ => return None,
        }
    }
}

/// Returns `web` for the SRV name `_http._tcp.web`.
pub(crate) fn service_owner(name: &str) -> Option<&str> {
    let (port, rest) = name.split_once('.')?;
    let (protocol, owner) = rest.split_once('.')?;
    (port.starts_with('_') && protocol.starts_with('_')).then_some(owner)
}

/// Returns `example.org` for `_http._tcp.example.org`, if the name has the form of RFC 6335: a
/// service of at most 15 characters, over TCP or UDP.
pub fn srv_domain(name: &str) -> Option<&str> {
    let (service, rest) = name.strip_prefix('_')?.split_once('.')?;
    let (protocol, domain) = rest.split_once('.')?;
    (service.len() <= 15 && matches!(protocol, "_tcp" | "_udp")).then_some(domain)
}

/// Reads a name that may be compressed, as [`name_to_text`] gives it.
pub(super) fn read_name(bytes: &[u8], mut at: usize) -> Option<String> {
    let mut labels = Vec::with_capacity(64);
    // Pointers can form a loop.
    for _ in 0..MAX_NAME {
        let length = usize::from(*bytes.get(at)?);
        match length {
            0 => return name_to_text(&labels),
            1..=63 if labels.len() + length + 2 <= MAX_NAME => {
                labels.extend_from_slice(bytes.get(at..=at + length)?);
                at += 1 + length;
            }
            0xc0.. => at = usize::from(u16_at(bytes, at)? & 0x3fff),
            _ => return None,
        }
    }
    None
}

/// Converts valid labels to text. Returns `None` if a label contains a dot, a space or a non-printable character: no
/// container has such a name.
pub(super) fn name_to_text(mut labels: &[u8]) -> Option<String> {
    let mut name = String::with_capacity(labels.len());
    while let [length, rest @ ..] = labels
        && *length > 0
    {
        let (label, rest) = rest.split_at_checked(usize::from(*length))?;
        if !name.is_empty() {
            name.push('.');
        }
        for byte in label {
            if !byte.is_ascii_graphic() || *byte == b'.' {
                return None;
            }
            name.push(char::from(byte.to_ascii_lowercase()));
        }
        labels = rest;
    }
    Some(name)
}

pub(super) fn encode_name(name: &str) -> Option<Vec<u8>> {
    let mut encoded = Vec::with_capacity(name.len() + 2);
    for label in name.split('.') {
        let length = u8::try_from(label.len())
            .ok()
            .filter(|n| (1..=63).contains(n))?;
        encoded.push(length);
        encoded.extend_from_slice(label.as_bytes());
    }
    encoded.push(0);
    (encoded.len() <= MAX_NAME).then_some(encoded)
}
