//! Calls the method that a request names.

use engine_types::{Error, Result};
use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::{Value, json};

use super::leases::Leases;
use super::network_driver::check_gateway;
use super::server::Server;
use plugin_client::wire;
use plugin_client::wire::ipam::{AddressRequest, ReleasePool, RequestPool};
use plugin_client::wire::network::{
    Capabilities, CreateEndpoint, CreateNetwork, EndpointRequest, Join,
};
use plugin_client::wire::network::{GwAllocCheck, NetworkRequest};

/// The drivers behind one socket.
pub trait Plugin: Send + Sync + 'static {
    fn call(&self, method: &str, body: &[u8]) -> impl Future<Output = Answer> + Send;

    /// Waits for calls that are still running.
    fn finish(&self) -> impl Future<Output = ()> + Send;
}

impl Plugin for Server {
    async fn call(&self, method: &str, body: &[u8]) -> Answer {
        let is_stopping = self.is_stopping.read().await;
        if *is_stopping {
            return Answer::Refused(Error::system("the plugin is stopping"));
        }
        call(self, method, body).await
    }

    async fn finish(&self) {
        *self.is_stopping.write().await = true;
        self.leases.close().await;
    }
}

/// Reads a request from its body, and answers with the result of a method.
#[macro_export]
macro_rules! with {
    ($body:expr, $method:expr) => {
        match $crate::read($body) {
            Ok(request) => $crate::answer_with($method(request).await),
            Err(why) => $crate::Answer::Malformed(why),
        }
    };
}

pub enum Answer {
    Done(Value),
    Refused(Error),
    /// The request is malformed.
    Malformed(String),
    UnknownMethod,
}

pub(super) async fn call(server: &Server, method: &str, body: &[u8]) -> Answer {
    match method {
        "Plugin.Activate" => {
            server.leases.handle_activation().await;
            Answer::Done(json!({ "Implements": ["NetworkDriver", "IpamDriver"] }))
        }
        "IpamDriver.GetCapabilities" => answer_with(Ok(Leases::capabilities())),
        "IpamDriver.GetDefaultAddressSpaces" => answer_with(Ok(Leases::address_spaces())),
        "IpamDriver.RequestPool" => with!(body, async |request: RequestPool| {
            server.leases.request_pool(&request, &cnm::routes()).await
        }),
        "IpamDriver.ReleasePool" => {
            with!(body, async |request: ReleasePool| server
                .leases
                .release_pool(&request.id)
                .await)
        }
        "IpamDriver.RequestAddress" => {
            with!(body, async |request: AddressRequest| server
                .leases
                .request_address(&request)
                .await)
        }
        "IpamDriver.ReleaseAddress" => {
            with!(body, async |request: AddressRequest| server
                .leases
                .release_address(&request)
                .await)
        }
        "NetworkDriver.GetCapabilities" => answer_with(Ok(Capabilities {
            scope: "local".into(),
            connectivity_scope: "local".into(),
            gw_alloc_checker: true,
        })),
        "NetworkDriver.GwAllocCheck" => {
            with!(body, async |request: GwAllocCheck| check_gateway(&request))
        }
        "NetworkDriver.CreateNetwork" => {
            with!(body, async |request: CreateNetwork| server
                .create_network(&request)
                .await)
        }
        "NetworkDriver.DeleteNetwork" => {
            with!(body, async |request: NetworkRequest| server
                .networks
                .remove_host_side_network(&request.network)
                .await)
        }
        "NetworkDriver.CreateEndpoint" => {
            with!(body, async |request: CreateEndpoint| server
                .create_endpoint(&request)
                .await)
        }
        "NetworkDriver.DeleteEndpoint" => {
            with!(body, async |request: EndpointRequest| server
                .networks
                .remove_host_side(&request.endpoint)
                .await)
        }
        "NetworkDriver.EndpointOperInfo" => {
            with!(body, async |request: EndpointRequest| server
                .endpoint_info(&request.endpoint))
        }
        "NetworkDriver.Join" => with!(body, async |request: Join| server.join(&request)),
        "NetworkDriver.ProgramExternalConnectivity" => {
            with!(body, async |request: EndpointRequest| server
                .publish_ports(&request)
                .await)
        }
        "NetworkDriver.RevokeExternalConnectivity" | "NetworkDriver.Leave" => {
            with!(body, async |request: EndpointRequest| server
                .revoke_ports(&request.endpoint)
                .await)
        }
        // About other nodes, which do not concern networks with local scope.
        "NetworkDriver.DiscoverNew" | "NetworkDriver.DiscoverDelete" => Answer::Done(json!({})),
        "NetworkDriver.AllocateNetwork" | "NetworkDriver.FreeNetwork" => Answer::Refused(
            Error::invalid("this driver supports only networks with --scope local"),
        ),
        _ => Answer::UnknownMethod,
    }
}

pub fn read<T: DeserializeOwned>(body: &[u8]) -> std::result::Result<T, String> {
    if body.is_empty() {
        // dockerd repeats an interrupted call without its body.
        return Err(
            "the request is empty, as after a restart of this driver: repeat the command".into(),
        );
    }
    wire::parse_object(body).map_err(|e| format!("invalid request: {e}"))
}

pub fn answer_with<T: Serialize>(done: Result<T>) -> Answer {
    match done.and_then(|answer| serde_json::to_value(answer).map_err(Error::system)) {
        Ok(Value::Null) => Answer::Done(json!({})),
        Ok(value) => Answer::Done(value),
        Err(error) => Answer::Refused(error),
    }
}
