//! The gRPC service `Control`: what `docker service`, `node`, `network` and so on ask for. Managers that do not lead, Docker's too,
//! send their clients' requests here.

mod listing;

use raft_store::Status as Group;
use swarm_wire::pb;
use tonic::{Request, Response, Status};

use self::listing::{ListTasks, Named, find};
use super::plugins::Plugins;
use crate::control::{Control, service_status};
use crate::ext::NetworkExt as _;
use crate::replica::peers::Peers;

#[derive(Clone)]
pub(super) struct ControlService {
    control: Control,
    peers: Peers,
    plugins: Plugins,
}

/// Implements each method of the service with a function of the service and the request.
macro_rules! control {
    ($($method:ident($request:ident) -> $response:ident = $answer:expr;)*) => {
        #[tonic::async_trait]
        impl pb::control_server::Control for ControlService {
            $(async fn $method(
                &self,
                request: Request<pb::$request>,
            ) -> Result<Response<pb::$response>, Status> {
                let answer = method::<pb::$request, pb::$response, _>($answer);
                answer(self, request.into_inner()).await.map(Response::new)
            })*
        }
    };
}

/// Tells the compiler the types of the request and the response.
fn method<Request, Response, F>(answer: F) -> F
where
    F: AsyncFn(&ControlService, Request) -> Result<Response, Status>,
{
    answer
}

/// Looks up one object by its id.
macro_rules! get {
    ($response:ident, $objects:ident, $object:ident, $id:ident) => {
        async |this, request| {
            let object = find(&this.control.view().$objects, &request.$id)?;
            Ok(pb::$response {
                $object: Some(object),
            })
        }
    };
}

/// Lists the objects that match the filters, which are the same for most kinds.
macro_rules! list {
    ($response:ident, $objects:ident) => {
        async |this, request| {
            let filters = request.filters.unwrap_or_default();
            let state = this.control.view();
            let objects = state.$objects.values().filter(|object| {
                object.matches(&filters.names, &filters.name_prefixes, &filters.id_prefixes)
                    && object.has_labels(&filters.labels)
            });
            Ok(pb::$response {
                $objects: objects.map(|object| object.as_ref().clone()).collect(),
            })
        }
    };
}

macro_rules! create {
    ($response:ident, $object:ident, $create:ident) => {
        async |this, request| {
            let object = this
                .control
                .$create(request.spec.unwrap_or_default())
                .await?;
            Ok(pb::$response {
                $object: Some(object.as_ref().clone()),
            })
        }
    };
}

macro_rules! update {
    ($response:ident, $object:ident, $update:ident, $id:ident, $version:ident) => {
        async |this, request| {
            let version = index(request.$version);
            let spec = request.spec.unwrap_or_default();
            let updated = this.control.$update(&request.$id, version, spec);
            Ok(pb::$response {
                $object: Some(updated.await?.as_ref().clone()),
            })
        }
    };
}

macro_rules! remove {
    ($response:ident, $remove:ident, $id:ident) => {
        async |this, request| {
            this.control.$remove(&request.$id).await?;
            Ok(pb::$response {})
        }
    };
}

macro_rules! unsupported {
    ($what:literal) => {
        async |_, _| {
            Err(Status::unimplemented(concat!(
                $what,
                " are not supported by this manager"
            )))
        }
    };
}

control! {
    get_node(GetNodeRequest) -> GetNodeResponse = async |this, request| {
        let node = find(&this.control.view().nodes, &request.node_id)?;
        Ok(pb::GetNodeResponse { node: Some(this.with_manager_status(node)) })
    };
    list_nodes(ListNodesRequest) -> ListNodesResponse = async |this, request| {
        let filters = request.filters.unwrap_or_default();
        let state = this.control.view();
        let nodes = state.nodes.values().filter(|node| listing::node_matches(node, &filters));
        let nodes = nodes.map(|node| this.with_manager_status(node.as_ref().clone()));
        Ok(pb::ListNodesResponse { nodes: nodes.collect() })
    };
    update_node(UpdateNodeRequest) -> UpdateNodeResponse =
        update!(UpdateNodeResponse, node, update_node, node_id, node_version);
    remove_node(RemoveNodeRequest) -> RemoveNodeResponse = async |this, request| {
        this.control.remove_node(&request.node_id, request.force).await?;
        Ok(pb::RemoveNodeResponse {})
    };
    get_task(GetTaskRequest) -> GetTaskResponse = get!(GetTaskResponse, tasks, task, task_id);
    list_tasks(ListTasksRequest) -> ListTasksResponse = async |this, request| {
        let filters = ListTasks(request.filters.unwrap_or_default());
        Ok(pb::ListTasksResponse { tasks: filters.apply(&this.control.view()) })
    };
    remove_task(RemoveTaskRequest) -> RemoveTaskResponse =
        remove!(RemoveTaskResponse, remove_task, task_id);
    create_service(CreateServiceRequest) -> CreateServiceResponse =
        create!(CreateServiceResponse, service, create_service);
    get_service(GetServiceRequest) -> GetServiceResponse =
        get!(GetServiceResponse, services, service, service_id);
    update_service(UpdateServiceRequest) -> UpdateServiceResponse = async |this, request| {
        let rollback = request.rollback() == pb::update_service_request::Rollback::Previous;
        let version = index(request.service_version);
        let spec = request.spec.unwrap_or_default();
        let updated = this.control.update_service(&request.service_id, version, spec, rollback);
        Ok(pb::UpdateServiceResponse { service: Some(updated.await?.as_ref().clone()) })
    };
    remove_service(RemoveServiceRequest) -> RemoveServiceResponse =
        remove!(RemoveServiceResponse, remove_service, service_id);
    list_services(ListServicesRequest) -> ListServicesResponse =
        list!(ListServicesResponse, services);
    list_service_statuses(ListServiceStatusesRequest) -> ListServiceStatusesResponse = async |this, request| {
        let state = this.control.view();
        let statuses = request.services.iter().filter_map(|id| {
            let service = state.services.get(id)?;
            Some(service_status(&state, service))
        });
        Ok(pb::ListServiceStatusesResponse { statuses: statuses.collect() })
    };
    create_network(CreateNetworkRequest) -> CreateNetworkResponse =
        async |this, request| {
            let network = this.control.create_network(request.spec.unwrap_or_default()).await?;
            if network.leader_calls_plugin()
                && let Err(reason) = this.plugins.wait_for(&network).await
            {
                this.control.remove_network(&network.id).await?;
                return Err(Status::invalid_argument(reason));
            }
            Ok(pb::CreateNetworkResponse { network: Some(network.as_ref().clone()) })
        };
    get_network(GetNetworkRequest) -> GetNetworkResponse =
        get!(GetNetworkResponse, networks, network, network_id);
    remove_network(RemoveNetworkRequest) -> RemoveNetworkResponse =
        remove!(RemoveNetworkResponse, remove_network, network_id);
    list_networks(ListNetworksRequest) -> ListNetworksResponse =
        list!(ListNetworksResponse, networks);
    get_cluster(GetClusterRequest) -> GetClusterResponse =
        async |this, request| {
            let cluster = find(&this.control.view().clusters, &request.cluster_id)?;
            Ok(pb::GetClusterResponse { cluster: Some(without_keys(cluster)) })
        };
    list_clusters(ListClustersRequest) -> ListClustersResponse =
        async |this, request| {
            let list = method::<pb::ListClustersRequest, pb::ListClustersResponse, _>(
                list!(ListClustersResponse, clusters),
            );
            let clusters = list(this, request).await?.clusters;
            Ok(pb::ListClustersResponse { clusters: clusters.into_iter().map(without_keys).collect() })
        };
    update_cluster(UpdateClusterRequest) -> UpdateClusterResponse = async |this, request| {
        let version = index(request.cluster_version);
        let spec = request.spec.unwrap_or_default();
        let rotation = request.rotation.unwrap_or_default();
        let updated = this.control.update_cluster(&request.cluster_id, version, spec, rotation);
        let updated = updated.await?.as_ref().clone();
        Ok(pb::UpdateClusterResponse { cluster: Some(without_keys(updated)) })
    };
    get_secret(GetSecretRequest) -> GetSecretResponse = async |this, request| {
        let secret = find(&this.control.view().secrets, &request.secret_id)?;
        Ok(pb::GetSecretResponse { secret: Some(without_data(secret)) })
    };
    update_secret(UpdateSecretRequest) -> UpdateSecretResponse = async |this, request| {
        let version = index(request.secret_version);
        let spec = request.spec.unwrap_or_default();
        let updated = this.control.update_secret(&request.secret_id, version, spec).await?;
        Ok(pb::UpdateSecretResponse { secret: Some(without_data(updated.as_ref().clone())) })
    };
    list_secrets(ListSecretsRequest) -> ListSecretsResponse = async |this, request| {
        let list = method::<pb::ListSecretsRequest, pb::ListSecretsResponse, _>(
            list!(ListSecretsResponse, secrets),
        );
        let listed = list(this, request).await?;
        let secrets = listed.secrets.into_iter().map(without_data).collect();
        Ok(pb::ListSecretsResponse { secrets })
    };
    create_secret(CreateSecretRequest) -> CreateSecretResponse = async |this, request| {
        let created = this.control.create_secret(request.spec.unwrap_or_default()).await?;
        Ok(pb::CreateSecretResponse { secret: Some(without_data(created.as_ref().clone())) })
    };
    remove_secret(RemoveSecretRequest) -> RemoveSecretResponse =
        remove!(RemoveSecretResponse, remove_secret, secret_id);
    get_config(GetConfigRequest) -> GetConfigResponse =
        get!(GetConfigResponse, configs, config, config_id);
    update_config(UpdateConfigRequest) -> UpdateConfigResponse =
        update!(UpdateConfigResponse, config, update_config, config_id, config_version);
    list_configs(ListConfigsRequest) -> ListConfigsResponse = list!(ListConfigsResponse, configs);
    create_config(CreateConfigRequest) -> CreateConfigResponse =
        create!(CreateConfigResponse, config, create_config);
    remove_config(RemoveConfigRequest) -> RemoveConfigResponse =
        remove!(RemoveConfigResponse, remove_config, config_id);
    create_extension(CreateExtensionRequest) -> CreateExtensionResponse = async |this, request| {
        let id = this.control.create_extension(request).await?;
        Ok(pb::CreateExtensionResponse { extension: Some(find(&this.control.view().extensions, &id)?) })
    };
    get_extension(GetExtensionRequest) -> GetExtensionResponse =
        get!(GetExtensionResponse, extensions, extension, extension_id);
    remove_extension(RemoveExtensionRequest) -> RemoveExtensionResponse = unsupported!("removals of extensions");
    create_resource(CreateResourceRequest) -> CreateResourceResponse = async |this, request| {
        let id = this.control.create_resource(request).await?;
        Ok(pb::CreateResourceResponse { resource: Some(find(&this.control.view().resources, &id)?) })
    };
    get_resource(GetResourceRequest) -> GetResourceResponse =
        get!(GetResourceResponse, resources, resource, resource_id);
    update_resource(UpdateResourceRequest) -> UpdateResourceResponse = async |this, request| {
        this.control.update_resource(&request).await?;
        let resource = find(&this.control.view().resources, &request.resource_id)?;
        Ok(pb::UpdateResourceResponse { resource: Some(resource) })
    };
    list_resources(ListResourcesRequest) -> ListResourcesResponse =
        list!(ListResourcesResponse, resources);
    remove_resource(RemoveResourceRequest) -> RemoveResourceResponse = unsupported!("removals of resources");
    create_volume(CreateVolumeRequest) -> CreateVolumeResponse = unsupported!("cluster volumes");
    get_volume(GetVolumeRequest) -> GetVolumeResponse =
        get!(GetVolumeResponse, volumes, volume, volume_id);
    update_volume(UpdateVolumeRequest) -> UpdateVolumeResponse = unsupported!("cluster volumes");
    list_volumes(ListVolumesRequest) -> ListVolumesResponse = list!(ListVolumesResponse, volumes);
    remove_volume(RemoveVolumeRequest) -> RemoveVolumeResponse = unsupported!("cluster volumes");
}

impl ControlService {
    pub fn new(control: Control, peers: Peers, plugins: Plugins) -> Self {
        Self {
            control,
            peers,
            plugins,
        }
    }

    /// Adds what only the leader knows about a manager. It is not stored.
    fn with_manager_status(&self, mut node: pb::Node) -> pb::Node {
        use pb::raft_member_status::Reachability;

        let group: Group = self.control.store().status().borrow().clone();
        let mut members = group.members.values();
        node.manager_status = members.find(|m| m.node_id == node.id).map(|member| {
            let leader = member.raft_id == group.raft_id;
            let reachability = match leader || self.peers.is_reachable(member.raft_id) {
                true => Reachability::Reachable,
                false => Reachability::Unreachable,
            };
            pb::ManagerStatus {
                raft_id: member.raft_id,
                addr: member.addr.clone(),
                leader,
                reachability: reachability.into(),
            }
        });
        node
    }
}

fn index(version: Option<pb::Version>) -> u64 {
    version.unwrap_or_default().index
}

/// The keys are for the managers' stores and for nodes, not for those who look at the swarm's settings.
fn without_keys(mut cluster: pb::Cluster) -> pb::Cluster {
    cluster.network_bootstrap_keys.clear();
    cluster.unlock_keys.clear();
    if let Some(root) = &mut cluster.root_ca {
        root.ca_key.clear();
        if let Some(next) = &mut root.root_rotation {
            next.ca_key.clear();
        }
    }
    cluster
}

/// A secret's value never leaves the managers except for the nodes whose tasks need it.
fn without_data(mut secret: pb::Secret) -> pb::Secret {
    secret.spec.get_or_insert_default().data.clear();
    secret
}
