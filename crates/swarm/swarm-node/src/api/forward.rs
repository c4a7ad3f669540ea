//! `pontoon forward`: connects to a port of a container on this node.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::path::PathBuf;
use std::time::Duration;

use engine_types::{Error, Result};
use tokio::net::{TcpSocket, TcpStream};

use crate::node::Cluster;

const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);

impl Cluster {
    /// Connects from inside the container's network namespace: to loopback, or else to one of its
    /// own addresses.
    pub async fn connect_to_port(&self, name: &str, port: u16) -> Result<TcpStream> {
        let container = self.node.engine.inspect(name, false).await?;
        let Some(state) = container.base.state.filter(|state| state.pid > 0) else {
            return Err(Error::conflict(format!("container {name} is not running")));
        };
        let mut addresses = vec![
            IpAddr::from(Ipv4Addr::LOCALHOST),
            Ipv6Addr::LOCALHOST.into(),
        ];
        let networks = container
            .network_settings
            .and_then(|settings| settings.networks);
        for endpoint in networks.unwrap_or_default().into_values() {
            addresses.extend(endpoint.ip_address.get());
            addresses.extend(endpoint.global_ipv6_address.get());
        }
        let namespace = PathBuf::from(format!("/proc/{}/ns/net", state.pid));
        for address in addresses {
            let socket = if address.is_ipv4() {
                TcpSocket::new_v4
            } else {
                TcpSocket::new_v6
            };
            let socket = netstate::run_in_netns(&namespace, socket).map_err(Error::system)?;
            let connect = async {
                let stream = socket?.connect((address, port).into()).await?;
                stream.set_nodelay(true).map(|()| stream)
            };
            if let Ok(Ok(stream)) = tokio::time::timeout(CONNECT_TIMEOUT, connect).await {
                return Ok(stream);
            }
        }
        Err(Error::conflict(format!(
            "nothing accepts connections on TCP port {port} in {name}"
        )))
    }
}
