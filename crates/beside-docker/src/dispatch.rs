//! Turns Docker's requests into the machine's calls.
//!
//! `packaging/host/pontoon-mesh-absent@.service` has to describe the drivers in the same way: Docker asks only once.

use std::time::Duration;

use engine_types::Error;
use plugin_client::wire::ipam::ReleasePool;
use plugin_client::wire::network::{EndpointRequest, NetworkRequest};
use plugin_server::{Answer, Plugin, answer_with, read};
use serde_json::json;

use crate::driver::Driver;
use crate::machine::Call;
use crate::records::NAME;

/// How long an exit waits for changes of sandboxes. Docker's next calls wait for the exit.
const FINISH: Duration = Duration::from_secs(10);

impl Plugin for Driver {
    async fn call(&self, method: &str, body: &[u8]) -> Answer {
        let call = match method {
            "Plugin.Activate" => {
                return Answer::Done(json!({"Implements": ["NetworkDriver", "IpamDriver"]}));
            }
            // A worker of a swarm could not create a network of global scope.
            "NetworkDriver.GetCapabilities" => {
                return Answer::Done(json!({"Scope": "local", "ConnectivityScope": "local"}));
            }
            // For a local pool that overlaps a route, Docker would ask again without end.
            "IpamDriver.GetDefaultAddressSpaces" => {
                return Answer::Done(
                    json!({"LocalDefaultAddressSpace": NAME, "GlobalDefaultAddressSpace": NAME}),
                );
            }
            "IpamDriver.RequestPool" => read(body).map(Call::RequestPool),
            "IpamDriver.ReleasePool" => read(body).map(|pool: ReleasePool| Call::ReleasePool(pool.id)),
            "IpamDriver.RequestAddress" => read(body).map(Call::RequestAddress),
            "NetworkDriver.CreateNetwork" => read(body).map(Call::CreateNetwork),
            "NetworkDriver.DeleteNetwork" => {
                read(body).map(|request: NetworkRequest| Call::DeleteNetwork(request.network))
            }
            "NetworkDriver.CreateEndpoint" => read(body).map(Call::CreateEndpoint),
            "NetworkDriver.Join" => read(body).map(Call::Join),
            "NetworkDriver.DeleteEndpoint" => {
                read(body).map(|request: EndpointRequest| Call::DeleteEndpoint(request.endpoint))
            }
            // Docker takes the interface out of the container after this call, so it must still exist.
            "NetworkDriver.Leave"
            // An address is free when its endpoint has left, and the ports are those of docker_gwbridge.
            | "IpamDriver.GetCapabilities"
            | "IpamDriver.ReleaseAddress"
            | "NetworkDriver.EndpointOperInfo"
            | "NetworkDriver.ProgramExternalConnectivity"
            | "NetworkDriver.RevokeExternalConnectivity"
            | "NetworkDriver.DiscoverNew"
            | "NetworkDriver.DiscoverDelete" => return Answer::Done(json!({})),
            "NetworkDriver.AllocateNetwork" | "NetworkDriver.FreeNetwork" => {
                return Answer::Refused(Error::invalid("a swarm cannot use the networks of a mesh"));
            }
            _ => return Answer::UnknownMethod,
        };
        match call {
            Ok(call) => answer_with(self.ask(call).await),
            // An interrupted call comes again without its body. With the driver's name in the error, the container gets another start.
            Err(why) => Answer::Malformed(format!("{NAME}: {why}")),
        }
    }

    async fn finish(&self) {
        let idle = async {
            while !self.close_if_idle() {
                tokio::time::sleep(FINISH / 1000).await;
            }
        };
        let _ = tokio::time::timeout(FINISH, idle).await;
    }
}
