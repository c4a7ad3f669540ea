use super::State;
use crate::driver::Gateway;
use crate::model::Sandbox;
use crate::ports::{PublishPath, PublishPaths};

impl State {
    /// How packets to published ports get into a sandbox with its present gateways.
    pub fn publish_paths(&self, sandbox: &Sandbox) -> PublishPaths {
        let gateways = [false, true].map(|v6| self.gateway_of(sandbox, v6));
        let has_ipv6 = gateways[1].is_some();
        let [v4, v6] = gateways.map(|gateway| {
            let (endpoint, network) = gateway?;
            let own = self.gateway(network) == Gateway::Own;
            let ports = self.driver(network).ok().filter(|_| own)?.ports()?;
            Some((endpoint, network, ports))
        });
        let path = |v6| move |(e, n, d)| PublishPath::new(e, n, d, &self.host, v6);
        let v6_to_v4 = || {
            let (endpoint, network, ports) = v4.filter(|_| !has_ipv6)?;
            PublishPath::v6_to_v4(endpoint, network, ports, &self.host)
        };
        [
            v4.and_then(path(false)),
            v6.and_then(path(true)).or_else(v6_to_v4),
        ]
    }
}
