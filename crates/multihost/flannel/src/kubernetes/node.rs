//! Kubernetes' nodes as leases: `podCIDRs` are the subnets, and flannel's annotations the rest.

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr};
use std::str::FromStr;
use std::sync::Arc;

use ipnet::IpNet;
use serde::Deserialize;
use serde_json::{Map, Value, json};

use crate::config::NetworkConfig;
use crate::json;
use crate::lease::{Attributes, Found, Lease, Subnets};
use crate::rows::PublicAddresses;

const MANAGED: &str = "kube-subnet-manager";
const BACKEND: &str = "backend-type";
/// For IPv4 and IPv6.
const PUBLIC: [&str; 2] = ["public-ip", "public-ipv6"];
const DATA: [&str; 2] = ["backend-data", "backend-v6-data"];
const UNAVAILABLE: &str = "NetworkUnavailable";
/// The most bytes of an annotation that is read.
const MAX_ANNOTATION: usize = 512;

#[derive(Default, Deserialize)]
#[serde(default)]
pub struct Node {
    pub metadata: Metadata,
    spec: Spec,
    status: Status,
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct Metadata {
    pub name: String,
    pub uid: String,
    pub resource_version: String,
    /// `None` in bookmarks.
    pub creation_timestamp: Option<jiff::Timestamp>,
    annotations: BTreeMap<String, String>,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct Spec {
    #[serde(rename = "podCIDR")]
    first: String,
    #[serde(rename = "podCIDRs")]
    all: Vec<String>,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct Status {
    conditions: Vec<Condition>,
    addresses: Vec<Address>,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct Address {
    r#type: String,
    address: String,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct Condition {
    r#type: String,
    status: String,
}

/// What the names of flannel's annotations begin with.
#[derive(Clone)]
pub struct Prefix(String);

impl Prefix {
    pub fn new(given: &str) -> Result<Self, String> {
        let (domain, start) = given.split_once('/').unwrap_or((given, ""));
        let is_word = |word: &str| {
            word.bytes()
                .all(|b| matches!(b, b'a'..=b'z' | b'0'..=b'9' | b'_' | b'-'))
        };
        let is_domain = domain.contains('.')
            && domain
                .split('.')
                .all(|word| !word.is_empty() && is_word(word));
        if !is_domain || !is_word(start) {
            return Err(format!(
                "invalid --kube-annotation-prefix \"{given}\": want a domain such as example.com, or example.com/word"
            ));
        }
        let dash = if start.is_empty() || start.ends_with('-') {
            ""
        } else {
            "-"
        };
        Ok(Self(format!("{domain}/{start}{dash}")))
    }

    fn of(&self, name: &str) -> String {
        format!("{}{name}", self.0)
    }
}

impl Node {
    fn annotation(&self, prefix: &Prefix, name: &str) -> &str {
        self.metadata
            .annotations
            .get(&prefix.of(name))
            .map_or("", String::as_str)
    }

    /// Reads an annotation; `None` if it is missing or empty.
    fn read<T>(
        &self,
        prefix: &Prefix,
        name: &str,
        parse: impl Fn(&str) -> Option<T>,
    ) -> Result<Option<T>, String> {
        let text = self.annotation(prefix, name).trim();
        let value = Some(text)
            .filter(|text| text.len() <= MAX_ANNOTATION)
            .and_then(parse);
        if value.is_none() && !text.is_empty() {
            let (node, name) = (&self.metadata.name, prefix.of(name));
            let start: String = text.chars().take(64).collect();
            return Err(format!(
                "the annotation {name} of node {node} is invalid: {start:?}"
            ));
        }
        Ok(value)
    }

    fn address<T: FromStr>(&self, prefix: &Prefix, name: &str) -> Result<Option<T>, String> {
        self.read(prefix, name, |text| text.parse().ok())
    }

    /// Returns its first InternalIP in each IP family of the network.
    pub fn internal_ips(&self, config: &NetworkConfig) -> Vec<IpAddr> {
        let all = self
            .status
            .addresses
            .iter()
            .filter(|entry| entry.r#type == "InternalIP");
        let all = all.filter_map(|entry| entry.address.parse::<IpAddr>().ok());
        config
            .families()
            .filter_map(|v6| all.clone().find(|ip| ip.is_ipv6() == v6))
            .collect()
    }

    /// Returns its subnet in each network.
    pub fn subnets(&self, config: &NetworkConfig) -> Result<Subnets, String> {
        let all = self.spec.all.iter().chain([&self.spec.first]);
        let all: Vec<IpNet> = all.filter_map(|text| text.parse().ok()).collect();
        let name = &self.metadata.name;
        let subnet_in = |network: IpNet| match all
            .iter()
            .find(|subnet| subnet.addr().is_ipv4() == network.addr().is_ipv4())
        {
            Some(subnet) if network.contains(subnet) => Ok(*subnet),
            Some(subnet) => Err(format!(
                "{subnet}, the podCIDR of node {name}, is not in {network}: the network in net-conf.json must be the cluster's --cluster-cidr"
            )),
            None => Err(format!(
                "node {name} has no podCIDR in {network}: kube-controller-manager needs --allocate-node-cidrs and --cluster-cidr (kubeadm: --pod-network-cidr)"
            )),
        };
        config.networks().map(subnet_in).collect()
    }

    /// Returns `None` if no agent has run on the node yet.
    pub fn lease(&self, prefix: &Prefix, config: &NetworkConfig) -> Option<Found> {
        let read = || {
            let subnets = self.subnets(config)?;
            let data = |name| self.read(prefix, name, |text| json::decode(text).ok());
            let mut attributes = Attributes {
                public_ip: Ipv4Addr::UNSPECIFIED,
                public_ipv6: None,
                backend: self
                    .read(prefix, BACKEND, |text| Some(text.into()))?
                    .unwrap_or_default(),
                data: Value::Null,
                data_v6: Value::Null,
            };
            if subnets.v4.is_some() {
                attributes.public_ip = self
                    .address(prefix, PUBLIC[0])?
                    .unwrap_or(Ipv4Addr::UNSPECIFIED);
                attributes.data = data(DATA[0])?.unwrap_or_default();
            }
            if subnets.v6.is_some() {
                attributes.public_ipv6 = self.address(prefix, PUBLIC[1])?;
                attributes.data_v6 = data(DATA[1])?.unwrap_or_default();
            }
            let mut public = [false, true]
                .into_iter()
                .filter_map(|v6| attributes.public(v6));
            if let Some(address) = public.find(|ip| !is_of_a_host(ip, subnets)) {
                return Err(format!(
                    "{address} cannot be the public address of node {}",
                    self.metadata.name
                ));
            }
            Ok(Arc::new(Lease {
                subnets,
                attributes,
            }))
        };
        (self.annotation(prefix, MANAGED) == "true").then(read)
    }

    /// Returns the public addresses that an administrator has chosen by annotations, or else by `flags`.
    pub fn public(
        &self,
        prefix: &Prefix,
        flags: PublicAddresses,
    ) -> Result<PublicAddresses, String> {
        let v4 = self.address(prefix, "node-public-ip")?;
        let v6 = self.address(prefix, "node-public-ipv6")?;
        Ok(PublicAddresses {
            v4: v4.or(flags.v4),
            v6: v6.or(flags.v6),
            must_be_local: v4.is_some() || (v6.is_some() && flags.v4.is_none()),
            overwrite_v4: self.address(prefix, "public-ip-overwrite")?,
            overwrite_v6: self.address(prefix, "public-ipv6-overwrite")?,
        })
    }

    /// Returns what has to change for the node to describe this host; `None` if nothing has to.
    pub fn patch(&self, prefix: &Prefix, own: &Attributes, set_condition: bool) -> Option<Value> {
        let mut wanted = vec![(MANAGED, "true".into()), (BACKEND, own.backend.clone())];
        for (family, data) in [&own.data, &own.data_v6].into_iter().enumerate() {
            if let Some(public) = own.public(family == 1) {
                wanted.extend([
                    (PUBLIC[family], public.to_string()),
                    (DATA[family], data.to_string()),
                ]);
            }
        }
        wanted.retain(|(name, value)| self.annotation(prefix, name) != value);
        let annotations: Map<_, _> = wanted
            .into_iter()
            .map(|(name, value)| (prefix.of(name), value.into()))
            .collect();
        let is_available = |c: &Condition| c.r#type == UNAVAILABLE && c.status == "False";
        let set_condition = set_condition && !self.status.conditions.iter().any(is_available);
        let is_needed = set_condition || !annotations.is_empty();
        let mut patch = json!({"metadata": {"annotations": annotations}});
        if set_condition {
            let now = format!("{:.0}", jiff::Timestamp::now());
            patch["status"] = json!({"conditions": [{
                "type": UNAVAILABLE, "status": "False", "reason": "FlannelIsUp", "message": "Pontoon is running on this node",
                "lastTransitionTime": now, "lastHeartbeatTime": now,
            }]});
        }
        is_needed.then_some(patch)
    }
}

/// A tunnel to an address in the node's own subnets would lead through itself.
fn is_of_a_host(address: &IpAddr, subnets: Subnets) -> bool {
    let is_special = address.is_multicast() || address.is_loopback() || address.is_unspecified();
    !is_special && !subnets.iter().any(|subnet| subnet.contains(address))
}
