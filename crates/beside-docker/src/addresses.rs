//! Docker asks for an address before it says for which container. Until then the mesh holds it under a random name.
//!
//! Only `Join` makes an address an endpoint's. So a reservation that a restart has lost can fail a start, but no address is used twice.

use std::net::IpAddr;
use std::time::{Duration, Instant};

use engine_types::{Error, Result, id};
use ipnet::IpNet;
use plugin_client::wire::ipam::{Address, AddressRequest};

use crate::driver::{Driver, Endpoint, NAME, Reservation};

/// Docker gives a plugin call less time.
const RESERVED_FOR: Duration = Duration::from_secs(60);

pub fn pool_id(network: &str, subnet: IpNet) -> String {
    format!("{network} {subnet}")
}

impl Driver {
    pub(crate) async fn request_address(&self, request: AddressRequest) -> Result<Address> {
        let pool = request
            .pool
            .split_once(' ')
            .and_then(|(network, subnet)| Some((network, subnet.parse::<IpNet>().ok()?)));
        let (network, subnet) = pool.ok_or_else(|| Error::invalid("unknown pool"))?;
        // `CreateNetwork` checks a chosen gateway, and `Join` a container's address.
        if let Ok(chosen) = request.address.parse::<IpAddr>() {
            return Ok(Address {
                address: format!("{chosen}/{}", subnet.prefix_len()),
            });
        }
        if !self.bindings.any(|binding| binding.network == network) {
            return Err(Error::invalid(format!(
                "the IPAM driver {NAME} serves only networks with the driver {NAME}: create the network again"
            )));
        }
        let mut reservations = self.reservations.lock().await;
        let holder = id::random()?;
        let (_, given) = self
            .mesh
            .control_plane()
            .attach(network, &holder, Vec::new())
            .await?;
        let given = given
            .into_iter()
            .find(|given| given.addr().is_ipv6() == subnet.addr().is_ipv6());
        let given =
            given.ok_or_else(|| Error::system(format!("the mesh has no address in {subnet}")))?;
        reservations.push(Reservation {
            network: network.into(),
            address: given.addr(),
            holder,
            since: Instant::now(),
        });
        Ok(Address {
            address: given.to_string(),
        })
    }

    /// Passes an endpoint's addresses from their reservations to its sandbox.
    pub(crate) async fn claim_addresses(&self, endpoint: &Endpoint, sandbox: &str) -> Result<()> {
        let network = &endpoint.binding.network;
        let mut reservations = self.reservations.lock().await;
        let is_its = |held: &mut Reservation| {
            held.network == *network && endpoint.addresses.contains(&held.address)
        };
        let its = Vec::from_iter(reservations.extract_if(.., is_its));
        // A chosen address may have to come from a slow host, which must not hold up other containers.
        let _passing = (!its.is_empty()).then_some(reservations);
        self.release(its).await?;
        let addresses = endpoint.addresses.iter().map(IpAddr::to_string).collect();
        self.mesh
            .control_plane()
            .attach(network, sandbox, addresses)
            .await
            .map(drop)
    }

    pub(crate) async fn release_unclaimed(&self) -> Result<()> {
        let expired = self
            .reservations
            .lock()
            .await
            .extract_if(.., |held| held.since.elapsed() > RESERVED_FOR)
            .collect();
        self.release(expired).await
    }

    async fn release(&self, reservations: Vec<Reservation>) -> Result<()> {
        for held in reservations {
            self.mesh
                .control_plane()
                .detach(&held.network, &held.holder)
                .await?;
        }
        Ok(())
    }
}
