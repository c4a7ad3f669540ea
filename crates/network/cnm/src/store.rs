//! State that outlives the daemon, in two databases.
//!
//! * `networks.redb` holds what the user created. It is synced to disk.
//! * `live.redb` describes what is in the kernel now: sandboxes with their endpoints, peers and names of other hosts. None of
//!   it survives a reboot, so the page cache is enough and connecting a container costs no fsync.
//!   A write to it that fails is repeated until the disk takes it. News of other hosts does not wait for the disk at all.
//!
//! Invariant: a file or an entry that cannot be read keeps the daemon from starting. Going on without it would remove running
//! containers' interfaces, as no record asks for them. The one exception: a `live.redb` that a power cut has damaged is
//! replaced, because nothing that it described survives a reboot.

use std::marker::PhantomData;
use std::path::Path;

use disk::{Change, Database, Entries, Format, Options, Problem, RetryingDatabase, Table};
use engine_types::{Error, Result};
use serde::{Serialize, de::DeserializeOwned};
use serde_json::{Value, json};

use crate::locks::NetworkLock;
use crate::model::Network;

const SAVED_FILE: &str = "networks.redb";
const LIVE_FILE: &str = "live.redb";

/// Id to network. Private, so that all writes go through [`Records::set_network`].
const NETWORKS: Table = Table::new("networks");
/// Container id to sandbox.
pub(crate) const SANDBOXES: Table = Table::new("sandboxes");
/// `<network>/<endpoint>` to a peer.
pub(crate) const PEERS: Table = Table::new("peers");
/// `<network>/<endpoint>` to its names.
pub(crate) const NAMES: Table = Table::new("names");
/// `<network>/<endpoint>` to its identity.
pub(crate) const IDENTITIES: Table = Table::new("identities");
/// The addresses of services without tasks by network, under an empty key.
pub(crate) const REFUSING: Table = Table::new("refusing");
/// A random name of this host, under an empty key.
pub(crate) const HOST_ID: Table = Table::new("host-id");
/// The tunnel's address, under an empty key.
pub(crate) const VTEP: Table = Table::new("vtep");
/// The source of tunnelled packets, under an empty key.
pub(crate) const TUNNEL_SOURCE: Table = Table::new("tunnel-source");
/// The kernel's id of the boot in which `live.redb` was last opened, under an empty key.
const BOOT: Table = Table::new("boot");

/// Format of `networks.redb`. In format 1, a network's options repeated the VXLAN identifiers of its pools.
const SAVED: Format = Format {
    oldest: 1,
    current: 2,
    migrate: Some(|transaction, _from| disk::rewrite_json(transaction, NETWORKS, remove_vxlan_ids)),
};

/// Format of `live.redb`. Format 1 had a peer's `address` and `address_v6` where format 2 has `destinations`.
const LIVE: Format = Format {
    oldest: 1,
    current: 2,
    migrate: Some(|transaction, _from| {
        disk::rewrite_json(transaction, PEERS, destinations_of_peer)
    }),
};

pub(crate) struct Records {
    networks: RetryingDatabase,
    live: RetryingDatabase,
}

/// A network, or its absence, as it is on the disk. The networks in memory change by nothing else.
///
/// It is not `Send`, so it cannot be kept across an `await` or leave the thread that has written it.
pub(crate) struct StoredNetwork(String, Option<Network>, PhantomData<*const ()>);

impl StoredNetwork {
    pub fn network(&self) -> Option<&Network> {
        self.1.as_ref()
    }

    pub fn into_parts(self) -> (String, Option<Network>) {
        (self.0, self.1)
    }
}

impl Records {
    pub fn open(dir: &Path) -> Result<Self> {
        let failed = |e: std::io::Error| Error::system(format!("create {}: {e}", dir.display()));
        disk::create_dirs(dir, 0o755).map_err(failed)?;
        let options = Options {
            format: SAVED,
            ..Options::default()
        };
        let networks = Database::open(&dir.join(SAVED_FILE), options);
        let networks = networks.map_err(Error::system)?;
        let boot =
            disk::boot_id().map_err(|e| Error::system(format!("read the id of this boot: {e}")))?;
        let stored: Vec<(_, String)> = read(&networks, BOOT)?;
        let rebooted = !stored.iter().any(|(_, id)| *id == boot);
        let live = open_live(&dir.join(LIVE_FILE), rebooted)?;
        let records = Self {
            networks: RetryingDatabase::new(networks),
            live: RetryingDatabase::new(live),
        };
        if rebooted {
            warn_if_delayed(records.set(BOOT, "", Some(&boot)));
        }
        Ok(records)
    }

    fn database(&self, table: Table) -> &RetryingDatabase {
        if [NETWORKS, HOST_ID, BOOT].contains(&table) {
            &self.networks
        } else {
            &self.live
        }
    }

    /// `None` deletes. Fields of the former entry that this version does not know are kept.
    pub fn set<T: Serialize + DeserializeOwned>(
        &self,
        table: Table,
        key: &str,
        value: Option<&T>,
    ) -> Result<()> {
        self.set_many(table, [(key.to_owned(), value)])
    }

    /// [`Self::set`] for several entries, in one transaction.
    pub fn set_many<'a, T: Serialize + DeserializeOwned + 'a>(
        &self,
        table: Table,
        entries: impl IntoIterator<Item = (String, Option<&'a T>)>,
    ) -> Result<()> {
        let changes = changes(table, entries)?;
        if changes.is_empty() {
            return Ok(());
        }
        self.database(table).write(changes).map_err(Error::system)
    }

    /// [`Self::set_many`] that does not wait: names and packets must not depend on a disk that may be stalled.
    pub fn set_soon<'a, T: Serialize + DeserializeOwned + 'a>(
        &self,
        table: Table,
        entries: impl IntoIterator<Item = (String, Option<&'a T>)>,
    ) {
        match changes(table, entries) {
            Ok(changes) => self.database(table).write_soon(changes),
            Err(error) => tracing::error!(%error, "cannot store the state of networks"),
        }
    }

    /// Deletes the peers, identities and names with these keys.
    pub fn forget_remote(&self, keys: Vec<String>) {
        for table in [PEERS, IDENTITIES, NAMES] {
            let deletions = keys.iter().map(|key| (key.clone(), None::<&Value>));
            self.set_soon(table, deletions);
        }
    }

    /// Writes or deletes a network, and waits for the disk.
    pub fn set_network(
        &self,
        lock: &NetworkLock,
        network: Option<Network>,
    ) -> Result<StoredNetwork> {
        self.set(NETWORKS, lock.id(), network.as_ref())?;
        Ok(StoredNetwork(lock.id().to_owned(), network, PhantomData))
    }

    /// [`Self::set_network`] for a program that has no networks in memory.
    pub fn import_network(&self, id: &str, network: Option<&Network>) -> Result<()> {
        self.set(NETWORKS, id, network)
    }

    pub fn networks(&self) -> Result<Vec<StoredNetwork>> {
        let stored = |(id, network)| StoredNetwork(id, Some(network), PhantomData);
        Ok(self.all(NETWORKS)?.into_iter().map(stored).collect())
    }

    pub fn all<T: DeserializeOwned>(&self, table: Table) -> Result<Vec<(String, T)>> {
        read(self.database(table).stored(), table)
    }
}

fn changes<'a, T: Serialize + DeserializeOwned + 'a>(
    table: Table,
    entries: impl IntoIterator<Item = (String, Option<&'a T>)>,
) -> Result<Vec<Change>> {
    let encode =
        |(key, value): (String, Option<&T>)| match value.map(serde_json::to_vec).transpose() {
            Ok(value) => Ok(Change {
                table,
                key,
                value,
                merge: disk::json::keep_unknown::<T>,
                // These change in memory only after they have changed on the disk.
                retry: ![NETWORKS, HOST_ID].contains(&table),
            }),
            Err(e) => Err(Error::system(format!("encode the record {key}: {e}"))),
        };
    entries.into_iter().map(encode).collect()
}

/// Copies the state of a controller that has ended to another directory, unless that has a copy already.
pub fn copy_state(from: &Path, to: &Path) -> std::io::Result<()> {
    for name in [SAVED_FILE, LIVE_FILE] {
        if !disk::exists(&to.join(name))? {
            let partial = to.join("partial");
            std::fs::copy(from.join(name), &partial)?;
            disk::rename(&partial, &to.join(name), disk::Survives::Crash)?;
        }
    }
    Ok(())
}

/// Logs the failure of a write that is repeated, for callers that need not wait for the disk.
pub(crate) fn warn_if_delayed(written: Result<()>) {
    if let Err(error) = written {
        tracing::warn!(%error, "cannot store the state of networks: trying again");
    }
}

fn read<T: DeserializeOwned>(database: &Database, table: Table) -> Result<Vec<(String, T)>> {
    let entries = database.entries(table).and_then(Entries::json);
    entries.map_err(Error::system)
}

fn open_live(path: &Path, rebooted: bool) -> Result<Database> {
    let options = Options {
        format: LIVE,
        synced: false,
        ..Options::default()
    };
    match Database::open(path, options) {
        Err(disk::Error {
            problem: Problem::Damaged(reason),
            ..
        }) if rebooted => {
            tracing::warn!(path = %path.display(), reason, "records of sandboxes from before the reboot are damaged: starting without them");
            let failed = |e| Error::system(format!("remove {}: {e}", path.display()));
            std::fs::remove_file(path).map_err(failed)?;
            Database::open(path, options).map_err(Error::system)
        }
        other => other.map_err(Error::system),
    }
}

fn remove_vxlan_ids(network: &mut Value) {
    let pools = network["pools"].as_array();
    let has_ids = pools.is_some_and(|pools| pools.iter().any(|pool| pool["vni"].is_u64()));
    if has_ids && let Some(options) = network["options"].as_object_mut() {
        options.remove(ipam::vxlan::IDS_OPTION);
    }
}

fn destinations_of_peer(peer: &mut Value) {
    let addresses = [&peer["address"], &peer["address_v6"]];
    let addresses = addresses.into_iter().filter_map(Value::as_str);
    // The prefix length is that of the subnet.
    let addresses = addresses.filter_map(|a| a.parse::<ipnet::IpNet>().ok());
    let destinations: Vec<_> = addresses.map(|a| ipnet::IpNet::from(a.addr())).collect();
    peer["destinations"] = json!(destinations);
}
