//! The swarm itself: settings, CA and join tokens.

use engine_types::{Base64, Error, Result, swarm};
use swarm_wire::pb;

use super::common::{
    annotations_json, annotations_pb, driver_json, driver_pb, duration_json, duration_pb, each,
    meta_json,
};

/// The only protocol of external CAs.
const CFSSL: &str = "cfssl";

/// The answer to `GET /swarm`.
pub fn cluster_json(cluster: &pb::Cluster) -> swarm::Swarm {
    let tokens = cluster
        .root_ca
        .as_ref()
        .and_then(|ca| ca.join_tokens.clone())
        .unwrap_or_default();
    swarm::Swarm {
        cluster_info: cluster_info(cluster),
        join_tokens: swarm::JoinTokens {
            worker: tokens.worker,
            manager: tokens.manager,
        },
    }
}

/// The part without join tokens, which `docker info` shows, too.
pub fn cluster_info(cluster: &pb::Cluster) -> swarm::ClusterInfo {
    let ca = cluster.root_ca.clone().unwrap_or_default();
    let issuer = ::swarm::ca::issuer_of(&ca);
    swarm::ClusterInfo {
        id: cluster.id.clone(),
        meta: meta_json(cluster.meta.as_ref()),
        spec: spec_json(cluster.spec.clone().unwrap_or_default()),
        tls_info: swarm::TLSInfo {
            trust_root: String::from_utf8_lossy(&ca.ca_cert).into_owned(),
            cert_issuer_subject: issuer.clone().map(|(subject, _)| Base64(subject)),
            cert_issuer_public_key: issuer.map(|(_, key)| Base64(key)),
        },
        root_rotation_in_progress: ca.root_rotation.is_some(),
        default_addr_pool: each(&cluster.default_address_pool, |pool| pool.as_str().into()),
        subnet_size: cluster.subnet_size,
        data_path_port: if cluster.vxlanudp_port == 0 {
            ipam::vxlan::DEFAULT_PORT.into()
        } else {
            cluster.vxlanudp_port
        },
    }
}

fn without_internal_labels(mut annotations: pb::Annotations) -> pb::Annotations {
    ::swarm::labels::hide(&mut annotations.labels);
    annotations
}

fn spec_json(spec: pb::ClusterSpec) -> swarm::Spec {
    let raft = spec.raft.unwrap_or_default();
    let ca = spec.ca_config.unwrap_or_default();
    swarm::Spec {
        annotations: annotations_json(spec.annotations.map(without_internal_labels).as_ref()),
        orchestration: swarm::OrchestrationConfig {
            task_history_retention_limit: spec
                .orchestration
                .map(|o| o.task_history_retention_limit),
        },
        raft: swarm::RaftConfig {
            snapshot_interval: raft.snapshot_interval,
            keep_old_snapshots: Some(raft.keep_old_snapshots),
            log_entries_for_slow_followers: raft.log_entries_for_slow_followers,
            election_tick: raft.election_tick.into(),
            heartbeat_tick: raft.heartbeat_tick.into(),
        },
        dispatcher: swarm::DispatcherConfig {
            heartbeat_period: duration_json(
                spec.dispatcher.and_then(|d| d.heartbeat_period).as_ref(),
            ),
        },
        ca_config: swarm::CAConfig {
            node_cert_expiry: duration_json(ca.node_cert_expiry.as_ref()),
            force_rotate: ca.force_rotate,
            external_cas: each(&ca.external_cas, external_ca_json),
            ..Default::default()
        },
        task_defaults: swarm::TaskDefaults {
            log_driver: driver_json(spec.task_defaults.and_then(|t| t.log_driver).as_ref()),
        },
        encryption_config: swarm::EncryptionConfig {
            auto_lock_managers: spec.encryption_config.is_some_and(|e| e.auto_lock_managers),
        },
    }
}

fn external_ca_json(ca: &pb::ExternalCa) -> swarm::ExternalCA {
    swarm::ExternalCA {
        protocol: CFSSL.into(),
        url: ca.url.clone(),
        options: Some(ca.options.clone()).filter(|options| !options.is_empty()),
        ca_cert: String::from_utf8_lossy(&ca.ca_cert).into_owned(),
    }
}

fn external_ca_pb(ca: swarm::ExternalCA) -> Result<pb::ExternalCa> {
    if !ca.protocol.eq_ignore_ascii_case(CFSSL) {
        return Err(Error::system(format!(
            "invalid protocol: {:?}",
            ca.protocol
        )));
    }
    Ok(pb::ExternalCa {
        protocol: pb::external_ca::CaProtocol::Cfssl.into(),
        url: ca.url,
        options: ca.options.unwrap_or_default(),
        ca_cert: ca.ca_cert.into_bytes(),
    })
}

/// Replaces zero values by Docker's defaults.
pub fn cluster_spec_pb(spec: swarm::Spec) -> Result<pb::ClusterSpec> {
    fn or<T: Default + PartialEq>(value: T, default: T) -> T {
        if value == T::default() {
            default
        } else {
            value
        }
    }
    let external_cas = spec.ca_config.external_cas.unwrap_or_default();
    let external_cas = external_cas.into_iter().map(external_ca_pb);
    const HOUR: i64 = 3_600_000_000_000;
    if !matches!(spec.annotations.name.as_str(), "" | "default") {
        return Err(Error::invalid("swarm spec must be named \"default\""));
    }
    Ok(pb::ClusterSpec {
        annotations: annotations_pb(swarm::Annotations {
            name: or(spec.annotations.name, "default".into()),
            ..spec.annotations
        })
        .map(without_internal_labels),
        acceptance_policy: None,
        orchestration: Some(pb::OrchestrationConfig {
            task_history_retention_limit: spec
                .orchestration
                .task_history_retention_limit
                .unwrap_or(5),
        }),
        raft: Some(pb::RaftConfig {
            snapshot_interval: or(spec.raft.snapshot_interval, 10_000),
            keep_old_snapshots: spec.raft.keep_old_snapshots.unwrap_or(0),
            log_entries_for_slow_followers: or(spec.raft.log_entries_for_slow_followers, 500),
            heartbeat_tick: or(spec.raft.heartbeat_tick, 1).clamp(1, 1000) as u32,
            election_tick: or(spec.raft.election_tick, 10).clamp(1, 10_000) as u32,
        }),
        dispatcher: Some(pb::DispatcherConfig {
            heartbeat_period: Some(duration_pb(or(
                spec.dispatcher.heartbeat_period,
                5_000_000_000,
            ))),
        }),
        ca_config: Some(pb::CaConfig {
            node_cert_expiry: Some(duration_pb(or(
                spec.ca_config.node_cert_expiry,
                2160 * HOUR,
            ))),
            external_cas: external_cas.collect::<Result<_>>()?,
            signing_ca_cert: spec.ca_config.signing_ca_cert.into_bytes(),
            signing_ca_key: spec.ca_config.signing_ca_key.into_bytes(),
            force_rotate: spec.ca_config.force_rotate,
        }),
        task_defaults: Some(pb::TaskDefaults {
            log_driver: driver_pb(spec.task_defaults.log_driver),
        }),
        encryption_config: Some(pb::EncryptionConfig {
            auto_lock_managers: spec.encryption_config.auto_lock_managers,
        }),
    })
}
