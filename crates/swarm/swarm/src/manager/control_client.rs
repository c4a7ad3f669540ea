//! The client of the gRPC service `Control`, for this process. Its calls go to the manager that leads, here or elsewhere.

use raft_store::{Kind, State};
use swarm_wire::pb;
use swarm_wire::pb::control_client;
use tonic::Status;

use super::leadership::ToLeader;
use crate::limits::MAX_FROM_MANAGER;
use crate::records::{self, Entries};

/// Changes objects. See [`crate::control`] for the operations and their errors.
#[derive(Clone)]
pub struct ControlClient(control_client::ControlClient<ToLeader>);

macro_rules! create {
    ($create:ident, $request:ident, $spec:ident, $object:ident: $kind:ident) => {
        pub async fn $create(&self, spec: pb::$spec) -> Result<pb::$kind, Status> {
            let request = pb::$request { spec: Some(spec) };
            let response = self.0.clone().$create(request).await?.into_inner();
            Ok(response.$object.unwrap_or_default())
        }
    };
}

macro_rules! update {
    ($update:ident, $request:ident, $id:ident, $version:ident, $spec:ident) => {
        pub async fn $update(&self, id: &str, version: u64, spec: pb::$spec) -> Result<(), Status> {
            let request = pb::$request {
                $id: id.to_owned(),
                $version: Some(pb::Version { index: version }),
                spec: Some(spec),
            };
            self.0.clone().$update(request).await?;
            Ok(())
        }
    };
}

macro_rules! remove {
    ($remove:ident, $request:ident, $id:ident $(, $rest:expr)?) => {
        pub async fn $remove(&self, id: &str) -> Result<(), Status> {
            let request = pb::$request {
                $id: id.to_owned(),
                $(..$rest)?
            };
            self.0.clone().$remove(request).await?;
            Ok(())
        }
    };
}

impl ControlClient {
    pub(super) fn new(leader: ToLeader) -> Self {
        let client = control_client::ControlClient::new(leader);
        Self(client.max_decoding_message_size(MAX_FROM_MANAGER))
    }

    create!(create_service, CreateServiceRequest, ServiceSpec, service: Service);
    create!(create_network, CreateNetworkRequest, NetworkSpec, network: Network);
    create!(create_secret, CreateSecretRequest, SecretSpec, secret: Secret);
    create!(create_config, CreateConfigRequest, ConfigSpec, config: Config);
    update!(
        update_node,
        UpdateNodeRequest,
        node_id,
        node_version,
        NodeSpec
    );
    update!(
        update_secret,
        UpdateSecretRequest,
        secret_id,
        secret_version,
        SecretSpec
    );
    update!(
        update_config,
        UpdateConfigRequest,
        config_id,
        config_version,
        ConfigSpec
    );
    remove!(remove_service, RemoveServiceRequest, service_id);
    remove!(
        remove_network,
        RemoveNetworkRequest,
        network_id,
        Default::default()
    );
    remove!(remove_secret, RemoveSecretRequest, secret_id);
    remove!(remove_config, RemoveConfigRequest, config_id);

    /// `rollback` restores the previous spec and ignores `spec`.
    pub async fn update_service(
        &self,
        id: &str,
        version: u64,
        spec: pb::ServiceSpec,
        rollback: bool,
    ) -> Result<pb::Service, Status> {
        use pb::update_service_request::Rollback;

        let rollback = match rollback {
            true => Rollback::Previous,
            false => Rollback::None,
        };
        let request = pb::UpdateServiceRequest {
            service_id: id.to_owned(),
            service_version: Some(pb::Version { index: version }),
            spec: Some(spec),
            rollback: rollback.into(),
        };
        let response = self.0.clone().update_service(request).await?;
        Ok(response.into_inner().service.unwrap_or_default())
    }

    pub async fn update_cluster(
        &self,
        id: &str,
        version: u64,
        spec: pb::ClusterSpec,
        rotation: pb::KeyRotation,
    ) -> Result<(), Status> {
        let request = pb::UpdateClusterRequest {
            cluster_id: id.to_owned(),
            cluster_version: Some(pb::Version { index: version }),
            spec: Some(spec),
            rotation: Some(rotation),
        };
        self.0.clone().update_cluster(request).await?;
        Ok(())
    }

    pub async fn remove_node(&self, id: &str, force: bool) -> Result<(), Status> {
        let request = pb::RemoveNodeRequest {
            node_id: id.to_owned(),
            force,
        };
        self.0.clone().remove_node(request).await?;
        Ok(())
    }

    /// Replaces the entries of a record. Fails if it has changed since `state` was read.
    pub async fn write_record(
        &self,
        state: &State,
        name: &str,
        entries: Entries,
    ) -> Result<(), Status> {
        let mut client = self.0.clone();
        let annotations = Some(records::annotations(name, entries));
        if let Some(stored) = records::find(state, name) {
            let request = pb::UpdateResourceRequest {
                resource_id: stored.id.clone(),
                resource_version: stored.meta.and_then(|meta| meta.version),
                annotations,
                payload: None,
            };
            client.update_resource(request).await?;
            return Ok(());
        }
        if state.id_of(Kind::Extension, records::KIND).is_none() {
            let request = pb::CreateExtensionRequest {
                annotations: Some(records::annotations(records::KIND, Entries::new())),
                description: String::new(),
            };
            if let Err(error) = client.create_extension(request).await
                && error.code() != tonic::Code::AlreadyExists
            {
                return Err(error);
            }
        }
        let request = pb::CreateResourceRequest {
            annotations,
            kind: records::KIND.into(),
            payload: None,
        };
        client.create_resource(request).await?;
        Ok(())
    }

    /// Returns the nodes with the state of each manager, which only the leader knows.
    pub async fn nodes(&self) -> Result<Vec<pb::Node>, Status> {
        let request = pb::ListNodesRequest::default();
        let response = self.0.clone().list_nodes(request).await?;
        Ok(response.into_inner().nodes)
    }
}
