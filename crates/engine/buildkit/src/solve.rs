//! Runs a build: offers it the engine's images, and stores its result there.

use bytes::Bytes;
use hyper::HeaderMap;
use prost::Message as _;
use registry::Platform;
use serde_json::json;
use tonic::Status;

use crate::content::{self, Store};
use crate::daemon::Daemon;
use crate::grpc;
use crate::messages::{
    CONVERT, EXPORTER_TAGS, Exporter, Policy, Rule, SolveRequest, SolveResponse, Text,
};

pub(crate) const SOLVE: &str = "/moby.buildkit.v1.Control/Solve";
/// The key of the image's id in a response.
pub(crate) const IMAGE_ID: &str = "containerimage.config.digest";

pub(crate) async fn solve(
    daemon: &Daemon,
    headers: HeaderMap,
    bytes: Bytes,
) -> Result<SolveResponse, Status> {
    let request: SolveRequest = grpc::decode(bytes.clone())?;
    let store = daemon.store().await;
    let (exporters, tags) = exporters(&request)?;
    let changes = SolveRequest {
        exporters,
        policy: policy(&store, &request).await?,
        ..SolveRequest::default()
    };
    let request = grpc::only(changed(&bytes, &changes)?);
    let mut responses = daemon.client.call(SOLVE, headers, request).await?;
    let mut response: SolveResponse = grpc::decode(grpc::next(&mut responses).await?)?;
    let Some(tags) = tags else {
        return Ok(response);
    };
    let id = response.exported.get(IMAGE_ID).cloned().unwrap_or_default();
    let config = store.document(&id).await;
    let config = config.ok_or_else(|| Status::internal("BuildKit has exported no image"))?;
    let tags: Vec<&str> = tags.split(',').filter(|tag| !tag.is_empty()).collect();
    store
        .images
        .add_image(config, &tags)
        .await
        .map_err(grpc::status)?;
    // As in dockerd. The engine keeps no manifest, and Compose takes this digest for the image's id.
    response.exported.remove("containerimage.descriptor");
    response.exported.insert("containerimage.digest".into(), id);
    Ok(response)
}

/// Replaces the exporters of a request and adds the other `changes`. Fields that are unknown here stay.
fn changed(request: &[u8], changes: &SolveRequest) -> Result<Bytes, Status> {
    let mut kept = grpc::without(request, |tag, _| EXPORTER_TAGS.contains(&tag))?;
    kept.extend(changes.encode_to_vec());
    Ok(kept.into())
}

/// The exporters for BuildKit and, if the result is for the engine, its tags with commas between them.
fn exporters(request: &SolveRequest) -> Result<(Vec<Exporter>, Option<String>), Status> {
    let mut exporters = request.exporters.clone();
    if exporters.is_empty() && !request.old_exporter.is_empty() {
        exporters.push(Exporter {
            kind: request.old_exporter.clone(),
            attributes: request.old_exporter_attributes.clone(),
        });
    }
    let mut tags: Option<String> = None;
    for Exporter { kind, attributes } in &mut exporters {
        let is = |key: &str, values: [&str; 2]| {
            attributes
                .get(key)
                .is_some_and(|value| values.contains(&value.as_str()))
        };
        match kind.as_str() {
            "moby" => {}
            "image" if !is("push", ["true", "1"]) => {}
            "oci" | "docker" if is("tar", ["false", "0"]) => {
                return Err(Status::unimplemented(
                    "exporting an image to a directory is not supported: leave out tar=false",
                ));
            }
            _ => continue,
        }
        let names = attributes.get("name").map_or("", String::as_str);
        *tags.get_or_insert_default() += &format!(",{names}");
        "docker".clone_into(kind);
        // Then a layer's digest is its diff id, by which the engine knows it.
        let settings = [
            ("tar", "false"),
            ("compression", "uncompressed"),
            ("force-compression", "true"),
        ];
        attributes.extend(settings.map(|(key, value)| (key.into(), value.into())));
    }
    Ok((exporters, tags))
}

/// The rules that lead from the names of the engine's images to the store.
async fn policy(store: &Store, request: &SolveRequest) -> Result<Option<Policy>, Status> {
    let attribute = |key: &str| {
        request
            .frontend_attributes
            .get(key)
            .map_or("", String::as_str)
    };
    // A client's own rules would not match the new names, and so allow what they deny.
    let has_rules = request
        .policy
        .as_ref()
        .is_some_and(|policy| !policy.rules.is_empty());
    if has_rules || !request.policy_session.is_empty() || attribute("image-resolve-mode") == "pull"
    {
        return Ok(None);
    }
    let Ok(platform) = Platform::parse(attribute("platform")) else {
        return Ok(None);
    };
    let images = store
        .images
        .list(platform.clone().unwrap_or_else(Platform::host_at_best));
    let platform = platform.unwrap_or_else(Platform::host);
    let mut rules = Vec::new();
    for image in images.await.map_err(grpc::status)? {
        let size = image.manifest.len();
        // With an index, `FROM --platform` cannot get an image of another platform.
        let index = json!({
            "schemaVersion": 2,
            "mediaType": "application/vnd.oci.image.index.v1+json",
            "manifests": [{
                "mediaType": "application/vnd.oci.image.manifest.v1+json",
                "digest": store.add_document(image.manifest.into()).await,
                "size": size,
                "platform": platform,
            }],
        });
        let index = store.add_document(index.to_string().into()).await;
        for name in &image.names {
            rules.push(match name.split_once('@') {
                // A tag may stand before the digest.
                Some((repository, digest)) => {
                    rule(&format!("{repository}*@{digest}"), repository, &index)
                }
                None => rule(name, name, &index),
            });
        }
        // A frontend first resolves a name, and then asks for it with the digest that it got.
        rules.push(rule(&format!("*@{index}"), "${1}", &index));
    }
    Ok(Some(Policy { rules }))
}

fn rule(pattern: &str, name: &str, digest: &str) -> Rule {
    Rule {
        action: CONVERT,
        selector: Some(Text {
            text: format!("docker-image://{pattern}"),
        }),
        update: Some(Exporter {
            kind: format!("oci-layout://{name}@{digest}"),
            attributes: [("oci.store".into(), content::NAME.into())].into(),
        }),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn exporter(text: &str) -> Exporter {
        let mut words = text.split(' ');
        let kind = words.next().unwrap().to_owned();
        let pairs = words.filter_map(|pair| pair.split_once('='));
        let attributes = pairs
            .map(|(key, value)| (key.into(), value.into()))
            .collect();
        Exporter { kind, attributes }
    }

    #[test]
    fn images_go_to_the_engine_and_other_results_where_they_went() {
        let ours = "tar=false compression=uncompressed force-compression=true";
        let request = SolveRequest {
            exporters: ["local", "moby name=a,b", "image name=c", "image push=true"]
                .map(exporter)
                .into(),
            old_exporter: "local".into(),
            ..SolveRequest::default()
        };
        let expected = [
            "local",
            &format!("docker name=a,b {ours}"),
            &format!("docker name=c {ours}"),
            "image push=true",
        ];
        assert_eq!(
            exporters(&request).unwrap(),
            (expected.map(exporter).into(), Some(",a,b,c".into()))
        );
        let old = SolveRequest {
            old_exporter: "moby".into(),
            ..SolveRequest::default()
        };
        assert_eq!(
            exporters(&old).unwrap().0,
            [exporter(&format!("docker {ours}"))]
        );
    }

    #[test]
    fn a_changed_request_keeps_unknown_fields() {
        let request = |kind: &str| SolveRequest {
            exporters: vec![exporter(kind)],
            ..SolveRequest::default()
        };
        // The number 1 with the tag 17.
        let unknown = [0x88, 0x01, 0x01];
        let before = [&request("moby").encode_to_vec()[..], &unknown].concat();
        let after = [&unknown[..], &request("docker").encode_to_vec()].concat();
        assert_eq!(changed(&before, &request("docker")).unwrap(), after);
        changed(&before[..3], &request("docker")).unwrap_err();
    }
}
