//! Docker asks for an address before it says for which container. Until then the mesh holds it under a name of its own.
//!
//! A chosen address is refused here too, because Docker 29 takes a network from a container whose `Join` fails.
//! Only `Join` makes an address an endpoint's. So a reservation that a restart has lost can fail a start, but no address is used twice.

use std::net::IpAddr;

use engine_types::{Error, Result};
use ipnet::IpNet;
use plugin_client::wire::ipam::AddressRequest;
use serde_json::json;

use super::messages::{Job, Outcome, Ticket};
use super::state::{Machine, NEXT_STEP, Reservation};
use crate::records::{Endpoint, NAME};

pub fn pool_id(network: &str, subnet: IpNet) -> String {
    format!("{network} {subnet}")
}

pub fn parse_pool_id(id: &str) -> Option<(String, IpNet)> {
    let (network, subnet) = id.split_once(' ')?;
    Some((network.into(), subnet.parse().ok()?))
}

impl Reservation {
    pub fn is_for(&self, endpoint: &Endpoint) -> bool {
        self.network == endpoint.binding.network && endpoint.addresses.contains(&self.address)
    }
}

impl Machine {
    pub(super) fn request_address(&mut self, call: Ticket, request: &AddressRequest) -> Result<()> {
        let pool = parse_pool_id(&request.pool);
        let (network, subnet) = pool.ok_or_else(|| Error::invalid("unknown pool"))?;
        let answer = move |ip: IpAddr| json!({"Address": format!("{ip}/{}", subnet.prefix_len())});
        let chosen = request.address.parse::<IpAddr>().ok();
        let is_bound = self.bindings().any(|binding| binding.network == network);
        // `CreateNetwork` checks the addresses that a network asks for.
        if let Some(chosen) = chosen
            && (!is_bound || request.options.contains_key("RequestAddressType"))
        {
            self.answer(call, Ok(answer(chosen)));
            return Ok(());
        }
        if let Some(chosen) = chosen
            && (self.reserve_again(&network, chosen) || self.may_be_left(&network, chosen))
        {
            self.answer(call, Ok(answer(chosen)));
            return Ok(());
        }
        if !is_bound {
            return Err(Error::invalid(format!(
                "the IPAM driver {NAME} serves only networks with the driver {NAME}: create the network again"
            )));
        }
        let holder = format!("reservation-{call}");
        let job = Job::Allocate {
            network: network.clone(),
            holder: holder.clone(),
            chosen,
        };
        self.run(job, move |machine, outcome| {
            let given = match outcome {
                Ok(Outcome::Addresses(given)) => given,
                Ok(_) => Vec::new(),
                Err(error) => {
                    let error = machine.blame_self(error);
                    return machine.answer(call, Err(error));
                }
            };
            let mut addresses = given.iter().map(IpNet::addr);
            let Some(address) = addresses.find(|ip| ip.is_ipv6() == subnet.addr().is_ipv6()) else {
                machine.release(network, holder);
                let error = Error::system(format!("the mesh has no address in {subnet}"));
                return machine.answer(call, Err(error));
            };
            machine.reservations.push(Reservation {
                network,
                address,
                is_chosen: chosen.is_some(),
                held: given.iter().map(IpNet::addr).collect(),
                holder,
                since: machine.now,
            });
            machine.answer(call, Ok(answer(address)));
        });
        Ok(())
    }

    /// Whether the address is that of an endpoint which may be gone. `Join` then decides.
    fn may_be_left(&self, network: &str, address: IpAddr) -> bool {
        self.endpoints.values().any(|slot| {
            slot.record.binding.network == network
                && slot.record.addresses.contains(&address)
                && self.may_be_gone(slot)
        })
    }

    /// A chosen address may still be held for a start that has failed, or beside the same container's other address.
    fn reserve_again(&mut self, network: &str, address: IpAddr) -> bool {
        let has_it =
            |other: &&mut Reservation| other.network == network && other.held.contains(&address);
        let Some(other) = self.reservations.iter_mut().find(has_it) else {
            return false;
        };
        other.since = self.now;
        if other.address != address {
            let own = Reservation {
                address,
                is_chosen: true,
                ..other.clone()
            };
            self.reservations.push(own);
        }
        true
    }

    /// Returns the names under which the mesh holds an endpoint's addresses, and forgets them.
    pub(super) fn take_holders(&mut self, endpoint: &Endpoint) -> Vec<String> {
        let its = self
            .reservations
            .extract_if(.., |held| held.is_for(endpoint));
        its.map(|held| held.holder).collect()
    }

    pub(super) fn release_unclaimed(&mut self) {
        let now = self.now;
        let is_old = |held: &mut Reservation| now > held.since + NEXT_STEP;
        for held in Vec::from_iter(self.reservations.extract_if(.., is_old)) {
            self.release(held.network, held.holder);
        }
    }

    fn release(&mut self, network: String, holder: String) {
        self.run(Job::Release { network, holder }, |_, _| {});
    }
}
