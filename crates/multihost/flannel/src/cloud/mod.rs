//! Routes in a cloud's own network, by the cloud's HTTP API: no tunnel is needed there.

mod api;
mod aws;
mod gce;
mod signature;

use reqwest::Client;

pub use self::api::{CloudError, Target};
use self::api::{Endpoints, TIMEOUT};
use crate::config::Backend;

/// Makes the cloud route this host's subnet to it. Does nothing for backends that need no cloud.
pub async fn ensure_route(backend: &Backend, target: Target) -> Result<(), CloudError> {
    let client = || Client::builder().timeout(TIMEOUT).build();
    match backend {
        Backend::AwsVpc { tables } => {
            let endpoints = Endpoints::from_environment(
                "AWS_EC2_METADATA_SERVICE_ENDPOINT",
                "AWS_ENDPOINT_URL_EC2",
            );
            aws::ensure_route(&client()?, endpoints, tables, target).await
        }
        Backend::Gce => {
            let endpoints = Endpoints::from_environment(
                "GCE_METADATA_HOST",
                "CLOUDSDK_API_ENDPOINT_OVERRIDES_COMPUTE",
            );
            gce::ensure_route(&client()?, endpoints, target).await
        }
        _ => Ok(()),
    }
}

#[cfg(test)]
mod tests;
