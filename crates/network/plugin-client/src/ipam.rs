//! Calls a plugin's IPAM driver for `cnm`.

use std::net::IpAddr;

use async_trait::async_trait;
use cnm::model::Scope;
use cnm::plugin::{AddressRequest, GivenPool, IpamPlugin, PoolRequest, Purpose};
use engine_types::{Error, ErrorKind, Result};
use ipnet::IpNet;
use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::json;

use crate::client::Client;
use crate::options::MAC;
use crate::wire::ipam as wire;
use crate::wire::{Empty, readable};

const GATEWAY: &str = "com.docker.network.gateway";
const ADDRESS_TYPE: &str = "RequestAddressType";
const ENDPOINT_NAME: &str = "com.docker.network.endpoint.name";
/// Asks the plugin to give a released address out again as late as possible.
const SERIAL: &str = "com.docker.network.ipam.serial";

#[derive(Clone)]
pub struct IpamDriver {
    client: Client,
    capabilities: wire::Capabilities,
    refusal_kind: ErrorKind,
}

impl IpamDriver {
    /// Asks the driver for its capabilities. Older drivers do not implement the call, and say so in various ways.
    pub async fn start(client: Client) -> Result<Self> {
        let method = "IpamDriver.GetCapabilities";
        let capabilities = match client.call(method, &()).await {
            Err(error) if error.is_refusal() => wire::Capabilities::default(),
            called => called?,
        };
        Ok(Self {
            client,
            capabilities,
            refusal_kind: ErrorKind::System,
        })
    }

    async fn call<T: DeserializeOwned + Send + 'static>(
        &self,
        method: &'static str,
        request: &(impl Serialize + Sync),
    ) -> Result<T> {
        let answer = self.client.call(method, request).await;
        answer.map_err(|error| error.with_refusal_as(self.refusal_kind))
    }
}

#[async_trait]
impl IpamPlugin for IpamDriver {
    fn activation(&self) -> u64 {
        self.client.activation
    }

    fn requires_mac(&self) -> bool {
        self.capabilities.requires_mac
    }

    fn requires_replay(&self) -> bool {
        self.capabilities.requires_replay
    }

    fn with_refusals_as(&self, refusal_kind: ErrorKind) -> Box<dyn IpamPlugin> {
        Box::new(Self {
            refusal_kind,
            ..self.clone()
        })
    }

    async fn address_space(&self, scope: Scope) -> Result<String> {
        let method = "IpamDriver.GetDefaultAddressSpaces";
        let spaces: wire::Spaces = self.client.call(method, &()).await?;
        Ok(match scope {
            Scope::Local => spaces.local_default_address_space,
            Scope::Global | Scope::Swarm => spaces.global_default_address_space,
        })
    }

    async fn request_pool(&self, request: PoolRequest<'_>) -> Result<GivenPool> {
        let method = "IpamDriver.RequestPool";
        let request = wire::RequestPool {
            address_space: request.address_space.to_owned(),
            pool: request.subnet.to_string(),
            sub_pool: request.range.to_string(),
            options: request.options.cloned().unwrap_or_default(),
            v6: request.v6,
        };
        let answer = self.call(method, &request).await?;
        parse_pool(answer).map_err(|why| self.client.invalid_answer(method, &why).into())
    }

    async fn release_pool(&self, id: &str) -> Result<()> {
        let request = wire::ReleasePool { id: id.into() };
        let Empty {} = self.call("IpamDriver.ReleasePool", &request).await?;
        Ok(())
    }

    async fn request_address(&self, request: AddressRequest<'_>) -> Result<IpNet> {
        let method = "IpamDriver.RequestAddress";
        let option = |key: &str, value: String| (key.to_string(), value);
        let options = match request.purpose {
            Purpose::Reserved => Vec::new(),
            Purpose::Gateway => vec![option(ADDRESS_TYPE, GATEWAY.into())],
            Purpose::Endpoint { name, mac } => std::iter::once(option(ENDPOINT_NAME, name.into()))
                .chain(mac.map(|mac| option(MAC, mac.to_string())))
                .collect(),
            Purpose::Swarm {
                options,
                is_gateway,
            } => std::iter::once(option(SERIAL, "true".into()))
                .chain(options.clone())
                .chain(is_gateway.then(|| option(ADDRESS_TYPE, GATEWAY.into())))
                .collect(),
        };
        let wanted = request.wanted;
        let call = wire::AddressRequest {
            pool: request.pool.to_string(),
            address: wanted.map_or_default(|ip| ip.to_string()),
            options: options.into_iter().collect(),
        };
        let answer = self.call(method, &call).await?;
        let given =
            parse_address(answer).map_err(|why| self.client.invalid_answer(method, &why))?;
        match wanted.filter(|wanted| *wanted != given.addr()) {
            Some(wanted) => Err(Error::system(self.client.invalid_answer(
                method,
                &format!("asked for {wanted}, it gave {}", given.addr()),
            ))),
            None => Ok(given),
        }
    }

    async fn release_address(&self, pool: &str, address: IpAddr) -> Result<()> {
        let request = json!({"PoolID": pool, "Address": address});
        let Empty {} = self.call("IpamDriver.ReleaseAddress", &request).await?;
        Ok(())
    }
}

/// Validates an answer to `RequestPool`.
pub fn parse_pool(answer: wire::Pool) -> std::result::Result<GivenPool, String> {
    let invalid = || format!("{:?} is not a subnet", readable(&answer.pool));
    let subnet: IpNet = answer.pool.parse().map_err(|_| invalid())?;
    if answer.id.is_empty() || answer.id.len() > 1024 {
        return Err("a pool needs an id of at most 1024 bytes".to_string());
    }
    let gateway = match answer.data.get(GATEWAY) {
        None => None,
        Some(text) => {
            let net = text.parse::<IpNet>().map(|net| net.addr());
            let invalid = |_| format!("{:?} is not a gateway", readable(text));
            Some(net.or_else(|_| text.parse()).map_err(invalid)?)
        }
    };
    Ok(GivenPool {
        id: answer.id,
        subnet: subnet.trunc(),
        gateway,
    })
}

/// Validates an answer to `RequestAddress`.
pub fn parse_address(answer: wire::Address) -> std::result::Result<IpNet, String> {
    let text = answer.address.as_str();
    if text.is_empty() {
        return Err("no IP address returned from the driver".to_string());
    }
    let invalid = |_| format!("{:?} is not an address with its prefix", readable(text));
    text.parse().map_err(invalid)
}
