//! This host's plugins, for the node's description and for the leader's networks.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use cnm::model::Scope;
use cnm::plugin::{AddressRequest, IpamPlugin, Plugins as _, PoolRequest, Purpose};
use engine_types::{Error, ErrorKind};
use ipnet::IpNet;
use plugin_client::Kind;
use swarm::plugins::{Failure, NetworkPlugins, Pool};
use swarm_wire::pb;
use tokio::sync::watch;
use tokio::time::{sleep, timeout};

/// Plugins on the host come and go without notice.
const POLL: Duration = Duration::from_secs(2);
/// How long a node's start waits for its plugins to say what they are.
const FIRST_SCAN: Duration = Duration::from_millis(500);

#[derive(Clone)]
pub struct Plugins(pub Arc<plugin_client::Plugins>);

impl std::fmt::Debug for Plugins {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Plugins")
    }
}

impl Plugins {
    /// Lists the plugins for the node's description, and keeps the list current as long as somebody reads it.
    pub(crate) async fn follow(&self) -> watch::Receiver<Vec<pb::PluginDescription>> {
        let plugins = self.0.clone();
        let mut changes = plugins.changes();
        let _ = timeout(FIRST_SCAN, plugins.available()).await;
        let (sender, receiver) = watch::channel(describe(plugins.known()));
        boxed::spawn(async move {
            while !sender.is_closed() {
                let scan = async {
                    sleep(POLL).await;
                    plugins.available().await
                };
                tokio::select! {
                    _ = scan => {}
                    Ok(()) = changes.changed() => {}
                }
                let now = describe(plugins.known());
                sender.send_if_modified(|list| std::mem::replace(list, now) != *list);
            }
        });
        receiver
    }

    async fn ipam(&self, name: &str) -> Result<Box<dyn IpamPlugin>, Error> {
        let plugin = self.0.ipam(name).await?;
        Ok(plugin.with_refusals_as(ErrorKind::Forbidden))
    }
}

/// The types are those of Docker's nodes.
fn describe(plugins: Vec<(Kind, String)>) -> Vec<pb::PluginDescription> {
    let described = plugins.into_iter().map(|(kind, name)| {
        let kind = match kind {
            Kind::Volume => "Volume",
            Kind::Network => "Network",
            Kind::Ipam => "ipamdriver",
            Kind::Log => "Log",
            Kind::Authorization => "Authorization",
        };
        pb::PluginDescription {
            r#type: kind.into(),
            name,
        }
    });
    described.collect()
}

/// Runs the calls to a plugin, and names it in their error.
async fn named<T>(
    kind: &str,
    name: &str,
    calls: impl Future<Output = Result<T, Error>>,
) -> Result<T, Failure> {
    calls.await.map_err(|error| Failure {
        message: format!("{kind} plugin {name}: {error}"),
        is_refusal: error.kind == ErrorKind::Forbidden,
    })
}

#[async_trait]
impl NetworkPlugins for Plugins {
    async fn is_global(&self, driver: &str) -> Result<bool, Failure> {
        let plugin = named("network", driver, self.0.network(driver)).await?;
        Ok(plugin.scope() == Scope::Global)
    }

    async fn allocate_network(
        &self,
        id: &str,
        driver: &pb::Driver,
        subnets: &[(IpNet, Option<IpAddr>)],
    ) -> Result<BTreeMap<String, String>, Failure> {
        let calls = async {
            let plugin = self.0.network(&driver.name).await?;
            plugin.allocate_network(id, &driver.options, subnets).await
        };
        named("network", &driver.name, calls).await
    }

    async fn free_network(&self, id: &str, driver: &str) -> Result<(), Failure> {
        let calls = async { self.0.network(driver).await?.free_network(id).await };
        named("network", driver, calls).await
    }

    async fn request_pool(
        &self,
        ipam: &pb::Driver,
        config: &pb::IpamConfig,
        v6: bool,
    ) -> Result<Pool, Failure> {
        let calls = async {
            let plugin = self.ipam(&ipam.name).await?;
            let address_space = plugin.address_space(Scope::Swarm).await?;
            let request = PoolRequest {
                address_space: &address_space,
                options: Some(&ipam.options),
                subnet: &config.subnet,
                range: &config.range,
                v6,
            };
            plugin.request_pool(request).await
        };
        let given = named("IPAM", &ipam.name, calls).await?;
        Ok(Pool {
            id: given.id,
            subnet: given.subnet,
            gateway: given.gateway,
        })
    }

    async fn release_pool(&self, ipam: &str, pool: &str) -> Result<(), Failure> {
        let calls = async { self.ipam(ipam).await?.release_pool(pool).await };
        named("IPAM", ipam, calls).await
    }

    async fn request_address(
        &self,
        ipam: &pb::Driver,
        pool: &str,
        wanted: Option<IpAddr>,
        is_gateway: bool,
    ) -> Result<IpAddr, Failure> {
        let request = AddressRequest {
            pool,
            wanted,
            purpose: Purpose::Swarm {
                options: &ipam.options,
                is_gateway,
            },
        };
        let calls = async { self.ipam(&ipam.name).await?.request_address(request).await };
        Ok(named("IPAM", &ipam.name, calls).await?.addr())
    }

    async fn release_address(
        &self,
        ipam: &str,
        pool: &str,
        address: IpAddr,
    ) -> Result<(), Failure> {
        let calls = async { self.ipam(ipam).await?.release_address(pool, address).await };
        named("IPAM", ipam, calls).await
    }
}
