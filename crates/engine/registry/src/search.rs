//! `docker search`. Only Docker Hub and old registries have this; the OCI distribution API does not.

use reqwest::Method;
use serde::{Deserialize, Serialize};

use crate::auth::Credentials;
use crate::endpoint::{HUB, INDEX};
use crate::http::{ANSWER_LIMIT, Http};
use crate::repository::Registries;
use crate::{Error, Result};

/// A repository whose name or description contains the term.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Found {
    pub star_count: i64,
    pub is_official: bool,
    pub name: String,
    pub is_automated: bool,
    #[serde(deserialize_with = "engine_types::null_default")]
    pub description: String,
}

#[derive(Deserialize)]
struct Answer {
    #[serde(default, deserialize_with = "engine_types::null_default")]
    results: Vec<Found>,
}

impl Registries {
    /// Searches `term` at a registry; `docker.io` is Docker Hub.
    pub async fn search(
        &self,
        registry: &str,
        term: &str,
        limit: u32,
        credentials: &Credentials,
    ) -> Result<Vec<Found>> {
        let host = if registry == HUB { INDEX } else { registry };
        let mut last = Error::Fatal("no endpoint".into());
        for endpoint in self.settings.endpoints_of(host).await {
            let http = Http::new(&self.settings, &endpoint, credentials, Vec::new())?;
            let mut request = http.at(Method::GET, "/v1/search")?;
            let parameters = [("q", term), ("n", &limit.to_string())];
            request = request.query(&parameters);
            if !credentials.username.is_empty() {
                request = request.basic_auth(&credentials.username, Some(&credentials.password));
            }
            match http.send(request).await {
                Ok(answer) => {
                    let body = http.body(answer, ANSWER_LIMIT).await?;
                    let answer: Answer = serde_json::from_slice(&body).map_err(|error| {
                        Error::Fatal(format!("invalid search results: {error}"))
                    })?;
                    return Ok(answer.results);
                }
                Err(error @ Error::Temporary(_)) => last = error,
                Err(error) => return Err(error),
            }
        }
        Err(last)
    }
}
