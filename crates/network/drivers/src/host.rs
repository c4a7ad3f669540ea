//! `host`: the container shares the host's network namespace.

use cnm::driver::{Capability, Driver, Gateway, Host};
use cnm::model::{Endpoint, Network, Scope};
use engine_types::{Error, Result};
use netstate::{Ns, Row};

pub struct HostDriver;

impl Driver for HostDriver {
    fn name(&self) -> &'static str {
        "host"
    }
    fn capability(&self) -> Capability {
        NO_INTERFACE
    }
    fn gateway(&self, _network: &Network) -> Gateway {
        Gateway::Nowhere
    }
    fn validate(&self, _network: &Network, others: &[&Network]) -> Result<()> {
        validate_only_one("host", others)
    }
    fn network_rows(&self, _network: &Network, _host: &Host) -> Vec<Row> {
        Vec::new()
    }
    fn endpoint_rows(&self, _network: &Network, _endpoint: &Endpoint, _sandbox: &Ns) -> Vec<Row> {
        Vec::new()
    }
}

/// For drivers whose endpoints have no interface.
pub(crate) const NO_INTERFACE: Capability = Capability {
    scope: Scope::Local,
    addresses: false,
    macs: false,
    multi_host: false,
    on_demand: false,
};

/// Refuses a second network of a driver that can only have one.
pub(crate) fn validate_only_one(driver: &str, others: &[&Network]) -> Result<()> {
    if others.is_empty() {
        return Ok(());
    }
    Err(Error::forbidden(format!(
        "only one instance of {driver:?} network is allowed"
    )))
}
