//! `--cluster-store`, with the rules and errors of dockerd 20.10.

use std::net::{IpAddr, Ipv4Addr, SocketAddr};

use anyhow::{Context as _, Result, anyhow, bail};

use super::options::Options;

const MAX_INTERFACE_NAME: usize = 15;

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ClusterStore {
    pub location: kv::Location,
    /// Where other hosts reach this one. 0.0.0.0 while its interface has no address.
    pub advertise: SocketAddr,
    /// `--cluster-advertise` as it was given.
    advertise_text: String,
    pub options: kv_networks::Options,
}

impl ClusterStore {
    /// The interface that `--cluster-advertise` names.
    pub fn interface(&self) -> Option<&str> {
        let (name, _) = host_port::split(&self.advertise_text).ok()?;
        self.advertise_text
            .parse::<SocketAddr>()
            .is_err()
            .then_some(name)
    }

    /// The same settings with the address that the advertised interface has now, if it has lost its former one.
    pub fn moved(&self) -> Option<Self> {
        let old = self.advertise.ip();
        if self.interface().is_none() || !old.is_unspecified() && netstate::has_address(old) {
            return None;
        }
        let advertise = parse_advertise(&self.advertise_text).ok()?;
        let new = advertise.ip();
        let has_same_family = old.is_unspecified() || new.is_ipv4() == old.is_ipv4();
        let is_successor = new != old && !new.is_unspecified() && has_same_family;
        is_successor.then(|| Self {
            advertise,
            ..self.clone()
        })
    }
}

pub fn cluster_store(options: &Options) -> Result<Option<ClusterStore>> {
    if options.non_empty("swarm-discovery").is_some() {
        return Ok(None);
    }
    let store = options.non_empty("cluster-store");
    let advertise = options.non_empty("cluster-advertise");
    let (store, advertise) = match (store, advertise) {
        (Some(store), Some(advertise)) => (store, advertise),
        (Some(_), None) => bail!(
            "invalid cluster configuration. --cluster-store must be accompanied by --cluster-advertise configuration"
        ),
        (None, Some(_)) => bail!(
            "invalid cluster configuration. --cluster-advertise must be accompanied by --cluster-store configuration"
        ),
        (None, None) if options.is_set("cluster-store-opts") => bail!(
            "invalid cluster configuration. --cluster-store-opt must be accompanied by --cluster-store configuration"
        ),
        (None, None) => return Ok(None),
    };
    let parsed = kv_networks::parse_options(&options.pairs("cluster-store-opts")?);
    let parsed = parsed.map_err(|reason| anyhow!(reason));
    Ok(Some(ClusterStore {
        location: store.parse().context("invalid --cluster-store")?,
        advertise: parse_advertise(&advertise).context("discovery advertise parsing failed")?,
        advertise_text: advertise,
        options: parsed.context("discovery initialization failed")?,
    }))
}

/// Reads `address:port` or `interface:port`.
fn parse_advertise(text: &str) -> Result<SocketAddr> {
    if let Ok(address) = text.parse() {
        return Ok(address);
    }
    let invalid = || format!("invalid --cluster-advertise configuration: {text}");
    let (name, port) = host_port::split(text).with_context(invalid)?;
    let interfaces = if_addrs::get_if_addrs()?;
    let mut addresses = interfaces.iter().filter(|i| i.name == name).map(|i| i.ip());
    let address = addresses
        .clone()
        .find(IpAddr::is_ipv4)
        .or_else(|| addresses.next());
    // At boot, DHCP may not have answered yet, and a VPN may not have created its interface.
    let is_name = name.len() <= MAX_INTERFACE_NAME && name.contains(char::is_alphabetic);
    let address = address.or(is_name.then_some(Ipv4Addr::UNSPECIFIED.into()));
    let address = address.with_context(|| {
        format!("invalid cluster advertise IP address or interface name ({text})")
    })?;
    Ok(SocketAddr::new(address, port))
}
