//! Address pools and addresses leased to an engine (`docker network create --ipam-driver pontoon`).
//!
//! Each lease is stored in a file before the engine gets it, so that no crash can cause an address to be leased twice. On
//! the other hand, an engine may crash before it uses a lease. Therefore it has to repeat its requests after every start
//! (`RequiresRequestReplay`). After a grace period, addresses that it did not request again are released, but only in pools
//! that it did request again.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use engine_types::{Error, Result};
use ipam::{Addresses, DefaultPool, Pools};
use ipnet::IpNet;
use serde::{Deserialize, Serialize};
use tokio::sync::{Mutex, MutexGuard};

use super::object_dir::ObjectDir;
use plugin_client::wire::ipam as wire;
use plugin_client::wire::readable;

/// Our address spaces. Both belong to this host, and pools never overlap across them.
const LOCAL: &str = "pontoon-local";
const GLOBAL: &str = "pontoon-global";

/// The leases of one engine. Calls run one at a time.
pub(crate) struct Leases {
    pools: ObjectDir<Pool>,
    addresses: ObjectDir<Lease>,
    grace: Duration,
    state: Mutex<State>,
}

/// A stored pool. Its subnet is also its id.
#[derive(Clone, Serialize, Deserialize)]
struct Pool {
    subnet: IpNet,
    range: Option<IpNet>,
}

impl disk::json::Record for Pool {
    const FORMAT: u32 = 1;
}

impl disk::json::Record for Lease {
    const FORMAT: u32 = 1;
}

/// A stored address.
#[derive(Serialize, Deserialize)]
struct Lease {
    pool: IpNet,
    address: IpAddr,
}

impl Lease {
    fn file_name(&self) -> String {
        format!("{}-{}", pool_file_name(&self.pool), self.address)
    }
}

/// Returns the name of a pool's file, without extension.
fn pool_file_name(pool: &IpNet) -> String {
    pool.to_string().replace('/', "-")
}

struct State {
    claimed: Pools,
    pools: BTreeMap<IpNet, PoolState>,
    /// How often an engine has activated the plugin.
    activations: usize,
    closed: bool,
}

struct PoolState {
    addresses: Addresses,
    taken: BTreeSet<IpAddr>,
    /// Leased before the engine's last start, and not requested again since.
    unconfirmed: bool,
    /// The addresses in `taken` of which the same is true.
    unconfirmed_addresses: BTreeSet<IpAddr>,
}

impl PoolState {
    fn new(pool: &Pool) -> Self {
        Self {
            addresses: Addresses::new(pool.subnet, pool.range),
            taken: BTreeSet::new(),
            unconfirmed: false,
            unconfirmed_addresses: BTreeSet::new(),
        }
    }
}

impl State {
    fn pool(&mut self, pool: &str) -> Result<(IpNet, &mut PoolState)> {
        let missing = || Error::not_found(format!("address pool {:?} not found", readable(pool)));
        let id = pool.parse().map_err(|_| missing())?;
        let known = self.pools.get_mut(&id).ok_or_else(missing)?;
        Ok((id, known))
    }
}

impl Leases {
    /// Loads the leases of the previous run. The default IPv6 prefix is derived from `host`, so that it differs between
    /// hosts.
    pub(super) fn open(data: &Path, host: &str, grace: Duration) -> Result<Self> {
        let pools = ObjectDir::<Pool>::open(data.join("pools"), disk::Survives::PowerCut)?;
        let addresses = ObjectDir::<Lease>::open(data.join("addresses"), disk::Survives::PowerCut)?;
        let mut claimed = Pools::local();
        claimed.add_default(DefaultPool::unique_local(host));
        let mut states = BTreeMap::new();
        for pool in pools.all()? {
            match claimed.claim(pool.subnet) {
                Ok(()) => drop(states.insert(pool.subnet, PoolState::new(&pool))),
                Err(error) => {
                    tracing::warn!(subnet = %pool.subnet, %error, "ignoring a stored address pool");
                }
            }
        }
        for lease in addresses.all()? {
            match states.get_mut(&lease.pool) {
                Some(known) => {
                    known.taken.insert(lease.address);
                    if let Err(error) = known.addresses.claim(lease.address) {
                        tracing::warn!(address = %lease.address, %error, "failed to reserve a stored address");
                    }
                }
                // The pool was already released when the process died.
                None => addresses.remove(&lease.file_name())?,
            }
        }
        Ok(Self {
            pools,
            addresses,
            grace,
            state: Mutex::new(State {
                claimed,
                pools: states,
                activations: 0,
                closed: false,
            }),
        })
    }

    pub(super) async fn close(&self) {
        self.state.lock().await.closed = true;
    }

    /// Waits for other calls to finish. Fails if the server is stopping.
    async fn lock(&self) -> Result<MutexGuard<'_, State>> {
        let state = self.state.lock().await;
        match state.closed {
            true => Err(Error::system("the plugin is stopping")),
            false => Ok(state),
        }
    }

    /// An engine has started. It will first repeat the requests for everything that it has.
    pub(super) async fn handle_activation(self: &Arc<Self>) {
        let activation = {
            let mut state = self.state.lock().await;
            for known in state.pools.values_mut() {
                known.unconfirmed = true;
                known.unconfirmed_addresses = known.taken.clone();
            }
            state.activations += 1;
            state.activations
        };
        let leases = self.clone();
        boxed::spawn(async move {
            tokio::time::sleep(leases.grace).await;
            leases.release_unconfirmed(activation).await;
        });
    }

    /// Releases addresses that the engine did not request again. In a pool that it did not request again either, all
    /// addresses are kept: perhaps its requests just did not reach us.
    async fn release_unconfirmed(&self, activation: usize) {
        let mut state = self.state.lock().await;
        if state.activations != activation || state.closed {
            return;
        }
        for (pool, known) in &mut state.pools {
            for address in std::mem::take(&mut known.unconfirmed_addresses) {
                if known.unconfirmed {
                    continue;
                }
                tracing::warn!(%pool, %address, "releasing an address that the engine no longer uses");
                if let Err(error) = self.release(*pool, known, address) {
                    tracing::warn!(%pool, %address, %error, "failed to release an address");
                }
            }
        }
    }

    pub(super) fn capabilities() -> wire::Capabilities {
        wire::Capabilities {
            requires_mac: false,
            requires_replay: true,
        }
    }

    pub(super) fn address_spaces() -> wire::Spaces {
        wire::Spaces {
            local_default_address_space: LOCAL.into(),
            global_default_address_space: GLOBAL.into(),
        }
    }

    /// Leases the requested pool, or a default pool that does not overlap with `avoid`.
    pub(super) async fn request_pool(
        &self,
        request: &wire::RequestPool,
        avoid: &[IpNet],
    ) -> Result<wire::Pool> {
        let space = request.address_space.as_str();
        if ![LOCAL, GLOBAL].contains(&space) {
            return Err(Error::not_found(format!(
                "address space {:?} not found",
                readable(space)
            )));
        }
        let requested = requested_pool(request)?;
        let mut state = self.lock().await?;
        let pool = match requested {
            Some((subnet, range)) => {
                let pool = Pool { subnet, range };
                if let Some(known) = state.pools.get_mut(&pool.subnet)
                    && std::mem::take(&mut known.unconfirmed)
                {
                    return Ok(pool_answer(&pool));
                }
                state.claimed.claim(pool.subnet).map_err(Error::forbidden)?;
                pool
            }
            None => {
                let subnet = state.claimed.take_default(request.v6, avoid);
                Pool {
                    subnet: subnet.map_err(Error::invalid)?,
                    range: None,
                }
            }
        };
        if let Err(error) = self.pools.write(&pool_file_name(&pool.subnet), &pool) {
            state.claimed.release(&pool.subnet);
            return Err(error);
        }
        state.pools.insert(pool.subnet, PoolState::new(&pool));
        Ok(pool_answer(&pool))
    }

    pub(super) async fn release_pool(&self, pool: &str) -> Result<()> {
        let mut state = self.lock().await?;
        // A pool that does not exist counts as released.
        let Ok((pool, known)) = state.pool(pool) else {
            return Ok(());
        };
        self.pools.remove(&pool_file_name(&pool))?;
        for address in std::mem::take(&mut known.taken) {
            self.addresses
                .remove(&Lease { pool, address }.file_name())?;
        }
        state.pools.remove(&pool);
        state.claimed.release(&pool);
        Ok(())
    }

    pub(super) async fn request_address(
        &self,
        request: &wire::AddressRequest,
    ) -> Result<wire::Address> {
        let requested = match request.address.as_str() {
            "" => None,
            text => Some(address(text)?),
        };
        let mut state = self.lock().await?;
        let (pool, known) = state.pool(&request.pool)?;
        let given = |address: IpAddr| wire::Address {
            address: format!("{address}/{}", pool.prefix_len()),
        };
        let address = match requested {
            // An engine that has started repeats the pool first. Any other may activate the plugin, too.
            Some(address) if !known.unconfirmed && known.unconfirmed_addresses.remove(&address) => {
                return Ok(given(address));
            }
            Some(address) => known.addresses.claim(address).map(|()| address),
            None => known.addresses.take(),
        };
        let address = address.map_err(Error::forbidden)?;
        let lease = Lease { pool, address };
        if let Err(error) = self.addresses.write(&lease.file_name(), &lease) {
            known.addresses.release(address);
            return Err(error);
        }
        known.taken.insert(address);
        Ok(given(address))
    }

    pub(super) async fn release_address(&self, request: &wire::AddressRequest) -> Result<()> {
        let address = address(&request.address)?;
        let mut state = self.lock().await?;
        match state.pool(&request.pool) {
            Ok((pool, known)) => self.release(pool, known, address),
            Err(_) => Ok(()),
        }
    }

    fn release(&self, pool: IpNet, known: &mut PoolState, address: IpAddr) -> Result<()> {
        if known.taken.contains(&address) {
            self.addresses
                .remove(&Lease { pool, address }.file_name())?;
            known.taken.remove(&address);
            known.unconfirmed_addresses.remove(&address);
            known.addresses.release(address);
        }
        Ok(())
    }
}

fn pool_answer(pool: &Pool) -> wire::Pool {
    wire::Pool {
        id: pool.subnet.to_string(),
        pool: pool.subnet.to_string(),
        data: BTreeMap::new(),
    }
}

/// Returns the subnet and the range in a request, or `None` if any pool will do.
pub fn requested_pool(request: &wire::RequestPool) -> Result<Option<(IpNet, Option<IpNet>)>> {
    let net = |text: &str| {
        let invalid = |_| Error::invalid(format!("{:?} is not a subnet", readable(text)));
        text.parse::<IpNet>()
            .map(|net| net.trunc())
            .map_err(invalid)
    };
    let range = match request.sub_pool.as_str() {
        "" => None,
        text => Some(net(text)?),
    };
    let subnet = match (request.pool.as_str(), range) {
        ("", None) => return Ok(None),
        ("", Some(range)) => {
            return Err(Error::invalid(format!(
                "range {range} was given without a pool"
            )));
        }
        (text, _) => net(text)?,
    };
    if subnet.addr().is_unspecified() {
        return Err(Error::invalid(format!(
            "{subnet} cannot be used as an address pool"
        )));
    }
    match range.filter(|range| !subnet.contains(range)) {
        Some(range) => Err(Error::invalid(format!(
            "range {range} is not in pool {subnet}"
        ))),
        None => Ok(Some((subnet, range))),
    }
}

fn address(text: &str) -> Result<IpAddr> {
    let invalid = |_| Error::invalid(format!("{:?} is not an address", readable(text)));
    text.parse().map_err(invalid)
}
