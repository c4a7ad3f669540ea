//! Calls the method that a request of Docker's names.

use engine_types::Error;
use plugin_client::wire::ipam::{AddressRequest, ReleasePool, RequestPool};
use plugin_client::wire::network::{
    CreateEndpoint, CreateNetwork, EndpointRequest, Join, NetworkRequest,
};
use plugin_server::{Answer, Plugin, with};
use serde_json::json;

use crate::driver::{Driver, NAME};

impl Plugin for Driver {
    async fn call(&self, method: &str, body: &[u8]) -> Answer {
        let _calls = self.calls.read().await;
        match method {
            "Plugin.Activate" => {
                Answer::Done(json!({"Implements": ["NetworkDriver", "IpamDriver"]}))
            }
            // A worker of a swarm could not create a network of global scope.
            "NetworkDriver.GetCapabilities" => {
                Answer::Done(json!({"Scope": "local", "ConnectivityScope": "local"}))
            }
            // For a local pool that overlaps a route, Docker would ask again without end.
            "IpamDriver.GetDefaultAddressSpaces" => Answer::Done(
                json!({"LocalDefaultAddressSpace": NAME, "GlobalDefaultAddressSpace": NAME}),
            ),
            "IpamDriver.RequestPool" => with!(body, async |request: RequestPool| self
                .request_pool(request)
                .await),
            "IpamDriver.ReleasePool" => with!(body, async |request: ReleasePool| self
                .release_pool(&request.id)
                .await),
            "IpamDriver.RequestAddress" => with!(body, async |request: AddressRequest| self
                .request_address(request)
                .await),
            "NetworkDriver.CreateNetwork" => with!(body, async |request: CreateNetwork| self
                .bind(&request)
                .await),
            "NetworkDriver.DeleteNetwork" => with!(body, async |request: NetworkRequest| self
                .unbind(&request.network)
                .await),
            "NetworkDriver.CreateEndpoint" => with!(body, async |request: CreateEndpoint| self
                .create_endpoint(request)),
            "NetworkDriver.Join" => with!(body, async |request: Join| self.join(&request).await),
            // Docker takes the interface out of the container after this call, so it must still exist.
            "NetworkDriver.Leave" => Answer::Done(json!({})),
            "NetworkDriver.DeleteEndpoint" => with!(body, async |request: EndpointRequest| self
                .delete_endpoint(&request.endpoint)
                .await),
            // An address is free when its endpoint has left, and the ports are those of docker_gwbridge.
            "IpamDriver.GetCapabilities"
            | "IpamDriver.ReleaseAddress"
            | "NetworkDriver.EndpointOperInfo"
            | "NetworkDriver.ProgramExternalConnectivity"
            | "NetworkDriver.RevokeExternalConnectivity"
            | "NetworkDriver.DiscoverNew"
            | "NetworkDriver.DiscoverDelete" => Answer::Done(json!({})),
            "NetworkDriver.AllocateNetwork" | "NetworkDriver.FreeNetwork" => {
                Answer::Refused(Error::invalid("a swarm cannot use the networks of a mesh"))
            }
            _ => Answer::UnknownMethod,
        }
    }

    async fn finish(&self) {
        drop(self.calls.write().await);
    }
}
