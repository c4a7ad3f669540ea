//! Rules as users write them: `service app, label tier=ops on 6379; 10.0.0.0/8 on 53/udp`.

use std::fmt;
use std::net::IpAddr;

use ipnet::IpNet;
use packet_types::Ports;
use peers::Identity;

use crate::domain::{looks_like_domain, parse_domain};
use crate::identity::{host_endpoint, id, is_selectable};
use crate::service_name::ServiceName;

const MAX_RULES: usize = 4096;
const PROTOCOLS: [(&str, u8); 3] = [("tcp", 6), ("udp", 17), ("sctp", 132)];
pub(crate) const ICMP: u8 = 1;
const WANT_WHO: &str = "want service NAME, container NAME, host NAME, label KEY=VALUE, a subnet, a DNS name, outside or any";

/// Rules for one direction. A connection is allowed if any of them allows it.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Rules(pub(crate) Vec<Rule>);

#[derive(Clone, Debug, PartialEq)]
pub struct Rule {
    pub(crate) who: Vec<Who>,
    pub(crate) ports: Vec<Ports>,
    /// See [`Rules::naming_services`].
    pub(crate) service_subnets: Vec<IpNet>,
    pub(crate) text: String,
    /// Where the user wrote it: `label pontoon.allow.from`.
    pub(crate) origin: String,
}

#[derive(Clone, Debug, PartialEq)]
pub(crate) enum Who {
    Any,
    Outside,
    Subnet(IpNet),
    /// A pattern of DNS names.
    Domain(String),
    Service(ServiceName),
    Container(String),
    Label(u64),
}

/// The other side of a connection.
#[derive(Clone, Copy, Debug)]
pub struct Peer<'a> {
    pub address: IpAddr,
    pub identity: Option<&'a Identity>,
    /// See [`Border::is_outside`](crate::Border::is_outside).
    pub is_outside: bool,
}

impl Who {
    pub(crate) fn names(&self, identity: &Identity) -> bool {
        match self {
            Self::Service(name) => name.matches(identity),
            Self::Container(name) => !identity.is_task && *name == identity.container,
            Self::Label(hash) => identity.labels.binary_search(hash).is_ok(),
            Self::Any | Self::Outside | Self::Subnet(_) | Self::Domain(_) => false,
        }
    }

    fn includes(&self, peer: Peer<'_>) -> bool {
        match self {
            Self::Any => true,
            Self::Outside => peer.is_outside,
            Self::Subnet(subnet) => subnet.contains(&peer.address),
            _ => peer.identity.is_some_and(|identity| self.names(identity)),
        }
    }
}

impl Rules {
    /// Adds the rules of a text. Services' names may leave out that of `stack`. The error says what is wrong.
    pub fn add(&mut self, text: &str, stack: &str, origin: &str) -> Result<(), String> {
        if text.trim() == "none" {
            return Ok(());
        }
        let before = self.0.len();
        for text in text
            .split([';', '\n'])
            .map(str::trim)
            .filter(|text| !text.is_empty())
        {
            if self.0.len() == MAX_RULES {
                return Err(format!("more than {MAX_RULES} rules"));
            }
            let (who, ports) =
                parse_rule(text, stack).map_err(|why| format!("in {text:?}: {why}"))?;
            self.0.push(Rule {
                who,
                ports,
                service_subnets: Vec::new(),
                text: text.into(),
                origin: origin.into(),
            });
        }
        if self.0.len() == before {
            return Err("it is empty: write none to allow nothing".into());
        }
        Ok(())
    }

    /// Finds the first rule that allows a connection.
    pub fn decide(&self, peer: Peer<'_>, protocol: u8, port: u16) -> Option<&Rule> {
        self.0.iter().find(|rule| {
            rule.ports
                .iter()
                .any(|ports| ports.contains(protocol, port))
                && rule.who.iter().any(|who| who.includes(peer))
        })
    }
}

/// As [`Rules::add`] reads them.
impl fmt::Display for Rules {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let texts: Vec<&str> = self.0.iter().map(|rule| &*rule.text).collect();
        f.write_str(&if texts.is_empty() {
            "none".into()
        } else {
            texts.join("; ")
        })
    }
}

impl fmt::Display for Rule {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:?} in {}", self.text, self.origin)
    }
}

fn parse_rule(text: &str, stack: &str) -> Result<(Vec<Who>, Vec<Ports>), String> {
    let spaced = text.replace(',', " , ");
    let mut words = spaced.split_whitespace();
    let mut who = Vec::new();
    loop {
        who.push(parse_who(&mut words, stack)?);
        match words.next() {
            None => return Ok((who, vec![Ports::All])),
            Some(",") => {}
            Some("on") => break,
            Some(word) => {
                return Err(format!(
                    "unexpected {word:?}: want a comma, or \"on\" and ports"
                ));
            }
        }
    }
    let mut ports = Vec::new();
    loop {
        ports.push(parse_ports(
            words.next().ok_or("a port is missing at the end")?,
        )?);
        match words.next() {
            None => return Ok((who, ports)),
            Some(",") => {}
            Some(word) => {
                return Err(format!(
                    "unexpected {word:?}: put a comma between ports, and a semicolon between rules"
                ));
            }
        }
    }
}

fn parse_who<'a>(words: &mut impl Iterator<Item = &'a str>, stack: &str) -> Result<Who, String> {
    let word = words
        .next()
        .ok_or_else(|| format!("it ends with a comma: {WANT_WHO}"))?;
    let mut name = || {
        let name = words.next().ok_or_else(|| format!("{word} needs a name"))?;
        let bare = match name.strip_prefix('/') {
            Some(bare) if word == "service" && !bare.is_empty() => bare,
            _ => name,
        };
        let is_valid = bare
            .bytes()
            .all(|b| b.is_ascii_alphanumeric() || b"_.-".contains(&b));
        let invalid = || {
            format!(
                "{name:?} is not the name of a {word}: names have letters, digits, _ . and -, and ports follow \"on\""
            )
        };
        is_valid.then(|| name.to_owned()).ok_or_else(invalid)
    };
    match word {
        "any" => Ok(Who::Any),
        "outside" => Ok(Who::Outside),
        "none" => Err("none has to be the whole value".into()),
        "service" => Ok(Who::Service(ServiceName::new(&name()?, stack))),
        "container" => name().map(Who::Container),
        "host" => Ok(Who::Container(host_endpoint(&name()?))),
        "label" => match words.next().and_then(|label| label.split_once('=')) {
            Some((key, _)) if !is_selectable(key) => Err(format!(
                "rules cannot ask for the label {key}: name the service"
            )),
            Some((key, value)) if !key.is_empty() => Ok(Who::Label(id(&[key, value]))),
            _ => Err("label needs KEY=VALUE".into()),
        },
        _ if looks_like_domain(word) => parse_domain(word).map(Who::Domain),
        _ if word.starts_with(|c: char| c.is_ascii_digit())
            || word.parse::<IpAddr>().is_ok()
            || word.contains('/') =>
        {
            parse_subnet(word).map(Who::Subnet)
        }
        _ => Err(format!("unknown word {word:?}: {WANT_WHO}")),
    }
}

/// Reads a subnet or a single address.
pub(crate) fn parse_subnet(text: &str) -> Result<IpNet, String> {
    let subnet = text
        .parse::<IpNet>()
        .or_else(|_| text.parse::<IpAddr>().map(IpNet::from));
    let subnet = subnet.map_err(|_| format!("{text:?} is no address or subnet"))?;
    if subnet != subnet.trunc() {
        return Err(format!(
            "{text} has host bits: write {} or {}",
            subnet.trunc(),
            subnet.addr()
        ));
    }
    if subnet.addr().to_canonical() != subnet.addr() {
        return Err(format!("write {text} as IPv4"));
    }
    Ok(subnet)
}

fn parse_ports(text: &str) -> Result<Ports, String> {
    if text == "icmp" {
        return Ok(Ports::Range(ICMP, 0, 0));
    }
    let parse = || {
        let (range, protocol) = text.split_once('/').unwrap_or((text, "tcp"));
        let (_, protocol) = PROTOCOLS.iter().find(|(name, _)| *name == protocol)?;
        let (first, last) = range.split_once('-').unwrap_or((range, range));
        let (first, last) = (first.parse().ok()?, last.parse().ok()?);
        (1..=last)
            .contains(&first)
            .then_some(Ports::Range(*protocol, first, last))
    };
    parse()
        .ok_or_else(|| format!("{text:?} is no port: want one like 80, 53/udp, 8000-8099 or icmp"))
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn read(text: &str) -> Result<Rules, String> {
        let mut rules = Rules::default();
        rules.add(text, "shop", "a test").map(|()| rules)
    }

    #[test]
    fn mistakes_are_named() {
        for (text, reason) in [
            (" ;", "write none"),
            ("app", "unknown word \"app\": want service NAME"),
            ("app:80", "unknown word"),
            ("service app:80", "ports follow \"on\""),
            ("service", "service needs a name"),
            ("service /", "not the name of a service"),
            ("service app 80", "unexpected \"80\""),
            ("service app on", "a port is missing"),
            ("service app on 80 443", "a comma between ports"),
            (
                "service app on 80, service web on 81",
                "\"service\" is no port",
            ),
            ("any on 0", "no port"),
            ("any on 9-8", "no port"),
            ("any on 65536", "no port"),
            ("any on 53/upd", "no port"),
            ("any,", "ends with a comma"),
            ("none; any", "the whole value"),
            ("label tier", "KEY=VALUE"),
            (
                "label com.docker.swarm.service.name=app",
                "name the service",
            ),
            ("10.0.0.5/24", "write 10.0.0.0/24 or 10.0.0.5"),
            ("10.0.0.256", "no address or subnet"),
            ("::ffff:10.0.0.1", "as IPv4"),
            (&"any;".repeat(MAX_RULES + 1), "more than 4096 rules"),
        ] {
            let error = read(text).unwrap_err();
            assert!(error.contains(reason), "{text}: {error}");
        }
    }

    #[test]
    fn the_first_rule_that_allows_a_connection_decides() {
        let rules =
            read("service app,container x on 80,53/udp\r\n fd00::/8 on icmp;\n label a=b=c")
                .unwrap();
        let decide = |service: &str, labels: &[u64], address: &str, protocol, port| {
            let identity = Identity {
                service: service.into(),
                labels: labels.into(),
                ..Identity::default()
            };
            let peer = Peer {
                address: address.parse().unwrap(),
                identity: Some(&identity),
                is_outside: false,
            };
            rules
                .decide(peer, protocol, port)
                .map(|rule| rule.text.split(' ').next().unwrap())
        };
        assert_eq!(decide("shop_app", &[], "10.0.0.2", 6, 80), Some("service"));
        assert_eq!(decide("shop_app", &[], "10.0.0.2", 17, 53), Some("service"));
        assert_eq!(decide("blog_app", &[], "10.0.0.2", 6, 80), None);
        assert_eq!(decide("shop_app", &[], "10.0.0.2", 17, 80), None);
        assert_eq!(decide("", &[], "fd00::2", ICMP, 0), Some("fd00::/8"));
        assert_eq!(
            decide("", &[id(&["a", "b=c"])], "10.0.0.2", 112, 0),
            Some("label")
        );
    }

    proptest! {
        #[test]
        fn any_text_is_refused_or_printed_as_it_is_read(text in r"((service|label|any|on|none|a=b|80|1-9/udp|::/0|\PC{0,3})[ ,;\n]{1,2}){0,8}") {
            if let Ok(rules) = read(&text) {
                prop_assert_eq!(read(&rules.to_string()), Ok(rules));
            }
        }
    }
}
