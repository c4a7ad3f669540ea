//! The list of all networks: one key, so that subnets and VNIs can be chosen and written in one step.

use std::collections::BTreeMap;

use cnm::SharedNetwork;
use cnm::model::option::ENCRYPTED;
use disk::json;
use engine_types::network::CreateOptions;
use engine_types::{Error, Result};
use ipam::{DefaultPool, Policy};
use ipnet::IpNet;
use kv::{Expected, Store};
use serde::{Deserialize, Serialize};
use serde_json::Value;

use crate::errors;

pub const DIRECTORY: &str = "networks";
const KEY: &str = "networks/all";

/// All networks by id.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Catalog(pub BTreeMap<String, SharedNetwork>);

/// A network in the list. Each has its own format number: the list has no room for one.
#[derive(Serialize, Deserialize)]
#[serde(transparent)]
struct Stored(SharedNetwork);

impl json::Record for Stored {
    const FORMAT: u32 = 1;
}

/// Splits the list into the JSON of each network.
fn split(list: &[u8]) -> serde_json::Result<BTreeMap<String, Vec<u8>>> {
    let networks: BTreeMap<String, Value> = serde_json::from_slice(list)?;
    let networks = networks.into_iter();
    Ok(networks
        .map(|(id, json)| (id, json.to_string().into_bytes()))
        .collect())
}

impl Catalog {
    pub fn parse(value: &[u8]) -> Result<Self> {
        let decode = |(id, json): (String, Vec<u8>)| Ok((id, json::decode::<Stored>(&json)?.0));
        let networks = split(value).and_then(|list| list.into_iter().map(decode).collect());
        networks.map(Self).map_err(|e| errors::unreadable(KEY, &e))
    }

    /// Encodes the list that replaces the `stored` one, with the fields that newer hosts have added.
    fn encode(&self, stored: &[u8]) -> serde_json::Result<Vec<u8>> {
        let stored = split(stored)?;
        let mut list = BTreeMap::<_, Value>::new();
        for (id, network) in &self.0 {
            let former = stored.get(id).map(Vec::as_slice);
            let json = json::encode(&Stored(network.clone()), former)?;
            list.insert(id, serde_json::from_slice(&json)?);
        }
        serde_json::to_vec(&list)
    }

    /// Returns the list with its version, 0 if there is none.
    pub async fn read(store: &dyn Store) -> Result<(u64, Self)> {
        match store.get(KEY).await.map_err(errors::from_store)? {
            Some(entry) => Ok((entry.version, Self::parse(&entry.value)?)),
            None => Ok((0, Self::default())),
        }
    }

    /// Changes the list, again if another host was faster.
    pub async fn update(
        store: &dyn Store,
        change: impl Fn(&mut Self) -> Result<()>,
    ) -> Result<(u64, Self)> {
        loop {
            let (expected, stored) = match store.get(KEY).await.map_err(errors::from_store)? {
                Some(entry) => (Expected::Version(entry.version), entry.value),
                None => (Expected::Absent, b"{}".to_vec()),
            };
            let mut catalog = Self::parse(&stored)?;
            change(&mut catalog)?;
            let value = catalog.encode(&stored).map_err(Error::system)?;
            match store.put(KEY, &value, expected, None).await {
                Ok(version) => return Ok((version, catalog)),
                Err(kv::Error::Conflict) => {}
                Err(error) => return Err(errors::from_store(error)),
            }
        }
    }

    /// Adds the networks of `known` that are missing, unless one that was created since has a name or VNI of theirs.
    pub fn restore(&mut self, known: &Self) {
        let vnis =
            |network: &SharedNetwork| network.subnets.iter().map(|s| s.vni).collect::<Vec<_>>();
        for (id, lost) in &known.0 {
            let clashes = |other: &SharedNetwork| {
                other.name == lost.name || vnis(other).iter().any(|vni| vnis(lost).contains(vni))
            };
            if !self.0.contains_key(id) && !self.0.values().any(clashes) {
                self.0.insert(id.clone(), lost.clone());
            }
        }
    }

    /// Finds a network by id or name.
    pub fn find(&self, term: &str) -> Result<&SharedNetwork> {
        let by_name = || self.0.values().find(|network| network.name == term);
        let found = self.0.get(term).or_else(by_name);
        found.ok_or_else(|| Error::not_found(format!("network {term} not found")))
    }

    /// Adds a network with free subnets and VNIs. Default subnets do not overlap `avoid`, nor
    /// `host_networks` if there is a choice.
    pub fn add(
        &mut self,
        id: &str,
        name: &str,
        options: &CreateOptions,
        avoid: &[IpNet],
        host_networks: &[IpNet],
    ) -> Result<()> {
        if self.0.values().any(|network| network.name == name) {
            return Err(Error::conflict(format!(
                "network with name {name} already exists"
            )));
        }
        if options.options.iter().any(|o| o.contains_key(ENCRYPTED)) {
            return Err(Error::invalid(format!(
                "network {name} cannot be encrypted: hosts have common keys only in a swarm or a mesh"
            )));
        }
        let subnets = self.0.values().flat_map(|network| &network.subnets);
        let last_vni = subnets.map(|subnet| subnet.vni).max().unwrap_or(0);
        let policy = Policy {
            // A store has no id of its own to derive a prefix from.
            pools: &[DefaultPool::swarm(), DefaultPool::unique_local(id)],
            avoid,
            host_networks,
            // Others may still be removing the network that had the lowest free one.
            first_vni: last_vni.saturating_add(1),
        };
        let network = SharedNetwork::plan(id, name, options.clone(), self.0.values(), &policy)?;
        self.0.insert(id.to_owned(), network);
        Ok(())
    }
}
