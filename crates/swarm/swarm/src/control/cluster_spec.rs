//! Checks the settings of a swarm.

use std::time::Duration;

use swarm_wire::pb;
use tonic::Status;

use super::refusal::Refusal;

const MIN_CERTIFICATE_EXPIRY: Duration = Duration::from_secs(3600);

/// Checks the settings of a new swarm.
pub fn check_cluster_spec(spec: &pb::ClusterSpec) -> Result<(), Status> {
    Ok(check(spec)?)
}

pub(super) fn check(spec: &pb::ClusterSpec) -> Result<(), Refusal> {
    let ca = spec.ca_config.as_ref();
    if let Some(expiry) = ca.and_then(|ca| ca.node_cert_expiry) {
        let expiry =
            Duration::try_from(expiry).map_err(|_| Refusal::invalid("invalid argument"))?;
        if expiry < MIN_CERTIFICATE_EXPIRY {
            return Err(Refusal::invalid(
                "minimum certificate expiry time is: 1h0m0s",
            ));
        }
    }
    let period = spec
        .dispatcher
        .as_ref()
        .and_then(|dispatcher| dispatcher.heartbeat_period);
    if period.is_some_and(|period| period.seconds < 0 || period.nanos < 0) {
        return Err(Refusal::invalid(
            "heartbeat time period cannot be a negative duration",
        ));
    }
    if spec
        .annotations
        .as_ref()
        .is_none_or(|annotations| annotations.name != "default")
    {
        return Err(Refusal::invalid(
            "modification of cluster name is not allowed",
        ));
    }
    Ok(())
}
