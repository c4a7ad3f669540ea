//! What a manager can ask this node.

use engine_types::Result;
use engine_types::traffic::Period;
use serde::{Deserialize, Serialize};
use swarm::homes::{Finding, Place};

use super::context::NodeContext;
use crate::anywhere::Paths;
use crate::data::{self, Claim, ImageVolume};

#[derive(Serialize, Deserialize)]
pub enum Question {
    Traffic(Period),
    Policies,
    /// Whether each of these local volumes has data, if it exists. Without names, it is about all that are not anonymous.
    Volumes {
        names: Option<Vec<String>>,
    },
    /// Asks whether these volumes and folders exist, have data, or are shares.
    Places {
        places: Vec<Place>,
        wants_digests: bool,
    },
    /// The volumes that a slot keeps for an image's `VOLUME`.
    ImageVolumes {
        service_id: String,
        slot: String,
    },
    /// Asks for the unnamed volumes of all slots, and whether each has data.
    AllImageVolumes,
    /// Gets an image as for a task.
    Image {
        name: String,
        pin: Option<String>,
        auth: String,
    },
    /// Fails if a container writes to this volume or folder.
    IsClosed {
        name: String,
    },
    /// Fails if a link leads a path out of the folder that seems to contain it.
    IsInside {
        inner: String,
        outer: String,
    },
    /// Tells the node that data has moved from it or to it.
    Moved {
        claims: Vec<Claim>,
    },
    /// Whether the node has followed the switch of `pontoon swarm anywhere`.
    Readiness,
    Explain {
        from: String,
        to: String,
        port: Option<String>,
    },
}

/// Tells nothing about containers, so a node that refuses requests of managers may report it too.
pub async fn readiness(context: &NodeContext) -> Paths {
    let mut paths = context.anywhere.paths().await;
    paths.peers.clear();
    paths
}

async fn image_volumes(
    context: &NodeContext,
    service_id: &str,
    slot: &str,
) -> Result<Vec<ImageVolume>> {
    let mut volumes = context.ledger.read().await?.of_slot(service_id, slot);
    // An empty one is removed with its task.
    volumes.retain(|volume| {
        context
            .engine
            .has_volume_record(&volume.name)
            .unwrap_or(true)
    });
    Ok(volumes)
}

async fn all_image_volumes(context: &NodeContext) -> Result<Vec<(ImageVolume, bool)>> {
    let volumes = context.ledger.read().await?.image_volumes;
    let places = volumes.iter().map(|volume| Place::new(&volume.name));
    let findings = data::examine(&context.engine, places.collect(), false).await;
    let with_data =
        volumes
            .into_iter()
            .filter_map(|volume| match findings.get(&Place::new(&volume.name)) {
                Some(Finding::Missing | Finding::Share) => None,
                finding => Some((volume, finding != Some(&Finding::Empty))),
            });
    Ok(with_data.collect())
}

/// Returns a `Result` in JSON, whose error is a text. Returns nothing for a question of a later release.
pub async fn answer(context: &NodeContext, question: &str) -> Vec<u8> {
    fn json(result: Result<impl Serialize>) -> Vec<u8> {
        serde_json::to_vec(&result.map_err(|error| error.message)).unwrap_or_default()
    }
    match serde_json::from_str(question) {
        Ok(Question::Readiness) => json(Ok(readiness(context).await)),
        Ok(Question::Traffic(period)) => json(context.networks.traffic(period).await),
        Ok(Question::Explain { from, to, port }) => {
            json(context.engine.explain(&from, &to, port.as_deref()).await)
        }
        Ok(Question::Volumes { names }) => json(context.engine.volumes_with_data(names).await),
        Ok(Question::Places {
            places,
            wants_digests,
        }) => json(Ok(
            data::examine(&context.engine, places, wants_digests).await
        )),
        Ok(Question::ImageVolumes { service_id, slot }) => {
            json(image_volumes(context, &service_id, &slot).await)
        }
        Ok(Question::Image { pin: Some(id), .. }) => json(context.images.fetch(&id).wait().await),
        Ok(Question::Image { name, auth, .. }) => {
            json(context.engine.pull_for_task(&name, &auth).await)
        }
        Ok(Question::AllImageVolumes) => json(all_image_volumes(context).await),
        Ok(Question::IsClosed { name }) => json(data::check_closed(&context.engine, &name).await),
        Ok(Question::IsInside { inner, outer }) => {
            json(data::check_inside(inner.into(), outer.into()).await)
        }
        Ok(Question::Moved { claims }) => json(
            context
                .ledger
                .change(|entries| entries.add_claims(claims))
                .await
                .map(drop),
        ),
        Ok(Question::Policies) => {
            let mut inventory = context.engine.policy_inventory();
            // The manager knows all services.
            inventory.peers.retain(|(_, peer)| !peer.is_task);
            json(Ok(inventory))
        }
        Err(_) => Vec::new(),
    }
}
