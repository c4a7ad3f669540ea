//! Creates a cluster: its root CA and objects, and the identity of its first node. The objects are those that SwarmKit's first
//! leader creates.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::time::Duration;

use ipam::{DefaultPool, vxlan};
use ipnet::IpNet;
use raft_store::{Start, Tx};
use swarm_wire::pb;

use super::error::Error;
use super::open_store;
use crate::allocator::check_first_network;
use crate::ca::root::{DEFAULT_EXPIRY, Request, RootCa};
use crate::ca::token;
use crate::ca::{Identity, Lock, UnlockKey};
use crate::id::new_id;
use crate::leader::certificates::sign;
use crate::leader::dispatcher::DEFAULT_HEARTBEAT;
use crate::leader::shared_key;
use crate::network_keys;
use crate::replica::config::Config;

const PREDEFINED: &str = "com.docker.swarm.predefined";

/// Settings of a new cluster and its first node. Zero and empty values stand for the defaults.
#[derive(Clone, Debug)]
pub struct Init {
    pub spec: pb::ClusterSpec,
    pub default_addr_pool: Vec<String>,
    pub subnet_size: u32,
    pub data_path_port: u32,
    pub availability: i32,
    /// The ingress network gets its subnet before the node's agent reports these.
    pub host_networks: Vec<IpNet>,
}

/// Creates the cluster, and returns the first node's identity.
pub(super) async fn create(config: &Config, init: &Init) -> Result<Identity, Error> {
    let dir = &config.dir;
    create_private_dir(dir)?;
    let root = RootCa::create()?;
    let request = Request::create()?;
    let (cluster_id, node_id) = (new_id(), new_id());
    let mut cluster = cluster(&cluster_id, init, &root);
    network_keys::add_first(&mut cluster);
    UnlockKey::update(&mut cluster, false)?;
    if config.external.is_some() {
        cluster.store_key_reason = shared_key::reason(&cluster, &BTreeSet::new());
    }
    let certificate = sign(&cluster, &node_id, pb::NodeRole::Manager, request.csr_pem)
        .map_err(|status| Error::Other(status.message().to_owned()))?;
    let identity = Identity::new(
        dir,
        root.cert_pem,
        certificate.certificate.clone(),
        request.key_pem,
        Lock::of(&cluster),
    )?;
    let node = manager_node(&node_id, init, certificate);
    let networks = networks();
    let [ingress, ..] = &networks;
    check_first_network(&cluster, ingress, &config.excluded).map_err(|error| {
        Error::Other(format!(
            "cannot create the ingress network: {error}: choose another pool with --default-addr-pool"
        ))
    })?;

    identity.save()?;
    let first = Start::First {
        node_id,
        addr: config.advertise.to_string(),
    };
    let (store, _) = open_store::open(config, &identity, first).await?;
    let created = store
        .update(|tx: &mut Tx| {
            tx.create(cluster.clone())?;
            tx.create(node.clone())?;
            networks
                .iter()
                .try_for_each(|network| tx.create(network.clone()))
        })
        .await;
    store.close().await;
    created?;
    Ok(identity)
}

fn create_private_dir(dir: &Path) -> Result<(), Error> {
    disk::create_dirs(dir, 0o700)
        .map_err(|error| Error::Other(format!("{}: {error}", dir.display())))
}

fn cluster(id: &str, init: &Init, root: &RootCa) -> pb::Cluster {
    let pools = match init.default_addr_pool.is_empty() {
        true => vec![DefaultPool::swarm().base.to_string()],
        false => init.default_addr_pool.clone(),
    };
    pb::Cluster {
        id: id.to_owned(),
        spec: Some(with_defaults(init.spec.clone())),
        root_ca: Some(pb::RootCa {
            ca_key: root.key_pem.clone(),
            ca_cert: root.cert_pem.clone(),
            ca_cert_hash: token::root_hash(&root.cert_pem),
            join_tokens: Some(pb::JoinTokens {
                worker: token::generate(&root.cert_pem),
                manager: token::generate(&root.cert_pem),
            }),
            ..Default::default()
        }),
        default_address_pool: pools,
        subnet_size: non_zero_or(init.subnet_size, DefaultPool::swarm().size.into()),
        vxlanudp_port: non_zero_or(init.data_path_port, vxlan::DEFAULT_PORT.into()),
        ..Default::default()
    }
}

fn with_defaults(mut spec: pb::ClusterSpec) -> pb::ClusterSpec {
    spec.annotations.get_or_insert_default().name = "default".into();
    crate::labels::IPV6_CLIENTS.set(&mut spec, &true);
    crate::labels::ENCRYPTION.set(&mut spec, &true);
    spec.orchestration.get_or_insert(pb::OrchestrationConfig {
        task_history_retention_limit: 5,
    });
    spec.raft.get_or_insert(pb::RaftConfig {
        snapshot_interval: 10_000,
        keep_old_snapshots: 0,
        log_entries_for_slow_followers: 500,
        heartbeat_tick: 1,
        election_tick: 10,
    });
    let dispatcher = spec.dispatcher.get_or_insert_default();
    dispatcher
        .heartbeat_period
        .get_or_insert(in_seconds(DEFAULT_HEARTBEAT));
    let ca = spec.ca_config.get_or_insert_default();
    ca.node_cert_expiry
        .get_or_insert(in_seconds(DEFAULT_EXPIRY));
    spec.encryption_config.get_or_insert_default();
    spec.task_defaults.get_or_insert_default();
    spec
}

fn manager_node(id: &str, init: &Init, certificate: pb::Certificate) -> pb::Node {
    let description = pb::NodeDescription {
        engine: Some(pb::EngineDescription {
            labels: [crate::labels::HOST_NETWORKS.with(&init.host_networks)].into(),
            ..Default::default()
        }),
        ..Default::default()
    };
    pb::Node {
        id: id.to_owned(),
        role: pb::NodeRole::Manager.into(),
        spec: Some(pb::NodeSpec {
            desired_role: pb::NodeRole::Manager.into(),
            membership: pb::node_spec::Membership::Accepted.into(),
            availability: init.availability,
            ..Default::default()
        }),
        certificate: Some(certificate),
        description: (!init.host_networks.is_empty()).then_some(description),
        vxlanudp_port: non_zero_or(init.data_path_port, vxlan::DEFAULT_PORT.into()),
        ..Default::default()
    }
}

/// The networks of a new cluster: `ingress`, and the node-local ones that services may name.
fn networks() -> [pb::Network; 3] {
    let ingress = pb::NetworkSpec {
        annotations: Some(annotations("ingress", BTreeMap::new())),
        driver_config: Some(pb::Driver::default()),
        ipam: Some(pb::IpamOptions {
            driver: Some(pb::Driver::default()),
            configs: Vec::new(),
        }),
        ingress: true,
        ..Default::default()
    };
    let predefined = |name: &str| pb::NetworkSpec {
        annotations: Some(annotations(
            name,
            BTreeMap::from([(PREDEFINED.into(), "true".into())]),
        )),
        driver_config: Some(pb::Driver {
            name: name.into(),
            ..Default::default()
        }),
        ..Default::default()
    };
    [ingress, predefined("bridge"), predefined("host")].map(|spec| pb::Network {
        id: new_id(),
        spec: Some(spec),
        ..Default::default()
    })
}

fn annotations(name: &str, labels: BTreeMap<String, String>) -> pb::Annotations {
    pb::Annotations {
        name: name.into(),
        labels,
        ..Default::default()
    }
}

fn non_zero_or(value: u32, default: u32) -> u32 {
    if value == 0 { default } else { value }
}

fn in_seconds(duration: Duration) -> swarm_wire::prost_types::Duration {
    swarm_wire::prost_types::Duration {
        seconds: duration.as_secs().cast_signed(),
        nanos: 0,
    }
}
