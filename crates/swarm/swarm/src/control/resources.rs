//! Creates and updates SwarmKit's generic resources, and the extensions that are their kinds.

use raft_store::Kind;
use swarm_wire::pb;
use tonic::Status;

use super::Control;
use super::refusal::Refusal;
use crate::id::new_id;

impl Control {
    pub async fn create_extension(
        &self,
        request: pb::CreateExtensionRequest,
    ) -> Result<String, Status> {
        let extension = pb::Extension {
            id: new_id(),
            annotations: request.annotations,
            description: request.description,
            meta: None,
        };
        let taken = |error| Refusal::name_taken(error, "the extension already exists");
        self.update(|tx| tx.create(extension.clone()).map_err(taken))
            .await?;
        Ok(extension.id)
    }

    pub async fn create_resource(
        &self,
        request: pb::CreateResourceRequest,
    ) -> Result<String, Status> {
        let resource = pb::Resource {
            id: new_id(),
            annotations: request.annotations,
            kind: request.kind,
            payload: request.payload,
            meta: None,
        };
        let taken = |error| Refusal::name_taken(error, "the resource already exists");
        self.update(|tx| {
            if tx.state().id_of(Kind::Extension, &resource.kind).is_none() {
                return Err(Refusal::invalid(format!(
                    "Kind {} is not registered",
                    resource.kind
                )));
            }
            tx.create(resource.clone()).map_err(taken)
        })
        .await?;
        Ok(resource.id)
    }

    pub async fn update_resource(&self, request: &pb::UpdateResourceRequest) -> Result<(), Status> {
        let id = &request.resource_id;
        let unknown = || Refusal::not_found(format!("resource {id} not found"));
        self.update(|tx| {
            let mut resource =
                pb::Resource::clone(tx.state().resources.get(id).ok_or_else(unknown)?);
            resource.meta.get_or_insert_default().version = request.resource_version;
            resource.annotations = request.annotations.clone().or(resource.annotations);
            resource.payload = request.payload.clone().or(resource.payload);
            Ok(tx.update(resource)?)
        })
        .await
    }
}
