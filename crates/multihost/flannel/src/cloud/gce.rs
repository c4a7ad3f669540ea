//! Routes in a network of Google's cloud.

use std::time::Duration;

use reqwest::{Client, Method, RequestBuilder, StatusCode};
use serde::Deserialize;
use serde_json::{Value, json};
use tokio::time::sleep;
use tracing::info;

use super::api::{CloudError, Endpoints, Target, json as get_json, metadata_client, send, text};

/// Operations end within seconds. Each attempt waits for one second.
const ATTEMPTS: usize = 100;

pub(super) async fn ensure_route(
    client: &Client,
    endpoints: Endpoints,
    target: Target,
) -> Result<(), CloudError> {
    #[derive(Deserialize)]
    struct Token {
        access_token: String,
    }
    let host = endpoints
        .metadata
        .unwrap_or_else(|| "metadata.google.internal".to_owned());
    let direct = metadata_client()?;
    let metadata = |path: &str| {
        let url = format!("http://{host}/computeMetadata/v1/{path}");
        direct.get(url).header("Metadata-Flavor", "Google")
    };
    let last = |path: String| path.rsplit('/').next().unwrap_or_default().to_owned();
    let project = text(metadata("project/project-id")).await?;
    let zone = last(text(metadata("instance/zone")).await?);
    let instance = text(metadata("instance/name")).await?;
    let network = last(text(metadata("instance/network-interfaces/0/network")).await?);
    let token: Token = get_json(metadata("instance/service-accounts/default/token")).await?;
    let base = endpoints
        .api
        .unwrap_or_else(|| "https://compute.googleapis.com/compute/v1".to_owned());
    let project = format!("{}/projects/{project}", base.trim_end_matches('/'));
    let api = Api {
        client,
        token: token.access_token,
        project,
    };

    let name = format!(
        "flannel-{}",
        target.subnet.to_string().replace(['.', '/'], "-")
    );
    let own = format!("/zones/{zone}/instances/{instance}");
    let route = format!("global/routes/{name}");
    if let Some(found) = api.call("read a route", Method::GET, &route, None).await? {
        if found["nextHopInstance"]
            .as_str()
            .is_some_and(|next| next.ends_with(&own))
        {
            return Ok(());
        }
        info!(
            route = name,
            "deleting the route of the subnet's previous host"
        );
        api.change("delete a route", Method::DELETE, &route, None)
            .await?;
    }
    let body = json!({
        "name": name,
        "destRange": target.subnet,
        "network": format!("{}/global/networks/{network}", api.project),
        "nextHopInstance": format!("{}{own}", api.project),
        "priority": 1000,
        "tags": [],
    });
    api.change("add a route", Method::POST, "global/routes", Some(body))
        .await?;
    info!(route = name, "route added");
    Ok(())
}

struct Api<'a> {
    client: &'a Client,
    token: String,
    /// URL of the project.
    project: String,
}

impl Api<'_> {
    fn request(&self, method: Method, path: &str) -> RequestBuilder {
        let url = format!("{}/{path}", self.project);
        self.client.request(method, url).bearer_auth(&self.token)
    }

    /// Returns `None` if there is no such object.
    async fn call(
        &self,
        what: &'static str,
        method: Method,
        path: &str,
        body: Option<Value>,
    ) -> Result<Option<Value>, CloudError> {
        let mut request = self.request(method, path);
        if let Some(body) = body {
            request = request
                .header("content-type", "application/json")
                .body(body.to_string());
        }
        let (status, text) = send(request).await?;
        let value: Value = serde_json::from_str(&text).unwrap_or_default();
        match status {
            status if status.is_success() => Ok(Some(value)),
            StatusCode::NOT_FOUND => Ok(None),
            status => {
                let message = value["error"]["message"].as_str();
                Err(CloudError::Refused(
                    what,
                    message.map_or_else(|| status.to_string(), str::to_owned),
                ))
            }
        }
    }

    /// Sends a request and waits until the cloud has carried it out.
    async fn change(
        &self,
        what: &'static str,
        method: Method,
        path: &str,
        body: Option<Value>,
    ) -> Result<(), CloudError> {
        let missing = || CloudError::Refused(what, "not found".to_owned());
        let mut operation = self
            .call(what, method, path, body)
            .await?
            .ok_or_else(missing)?;
        for _ in 0..ATTEMPTS {
            if let Some(error) = operation["error"]["errors"][0]["message"].as_str() {
                return Err(CloudError::Refused(what, error.to_owned()));
            }
            if operation["status"] == "DONE" {
                return Ok(());
            }
            sleep(Duration::from_secs(1)).await;
            let name = operation["name"]
                .as_str()
                .ok_or(CloudError::Missing("name of the operation"))?;
            let path = format!("global/operations/{name}");
            operation = self
                .call(what, Method::GET, &path, None)
                .await?
                .ok_or_else(missing)?;
        }
        Err(CloudError::Refused(what, "it takes too long".to_owned()))
    }
}
