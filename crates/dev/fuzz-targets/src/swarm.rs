//! Fuzz targets for the `swarm` and `raft-store` crates. No input from a peer or the disk may cause a panic. Only
//! certificates signed by the cluster's root are accepted, and a signing request determines nothing but the public key.

use std::sync::OnceLock;

use prost::Message;
use raft_store::State;
use swarm::ca::{WORKER, token::JoinToken};
use swarm::fuzzing::{self, Cluster};
use swarm::template::Context;
use swarm_wire::pb;

fn cluster() -> &'static Cluster {
    static CLUSTER: OnceLock<Cluster> = OnceLock::new();
    CLUSTER.get_or_init(|| Cluster::create().expect("a new root"))
}

/// A join token.
pub fn token(data: &[u8]) {
    let Ok(text) = std::str::from_utf8(data) else {
        return;
    };
    let Ok(token) = JoinToken::parse(text) else {
        return;
    };
    let digits: Vec<&str> = text.split('-').rev().collect();
    assert_eq!(fuzzing::base36(&token.digest, 50), digits[1]);
    assert!(token.check(b"somebody else's root").is_err());
    assert!(swarm::ca::token::matches(text, text));
    assert!(!swarm::ca::token::matches(text, &text[1..]));
}

/// The template for the host name of a service's containers.
pub fn template(data: &[u8]) {
    let Ok(text) = std::str::from_utf8(data) else {
        return;
    };
    let context = Context::new(&pb::Task::default(), &pb::NodeDescription::default());
    let expanded = context.container(&pb::ContainerSpec {
        hostname: text.into(),
        ..Default::default()
    });
    match expanded {
        Ok(container) if !text.contains("{{") => assert_eq!(container.hostname, text),
        Ok(container) => assert!(container.hostname.len() <= 4 << 20),
        Err(error) => assert!(error.starts_with("expanding hostname failed: "), "{error}"),
    }
}

/// A certificate signing request, with a worker's token. See `mutate` for the input.
pub fn csr(data: &[u8]) {
    let cluster = cluster();
    let Some(csr) = mutate(data, &cluster.csr_pem) else {
        return;
    };
    let Ok(signed) = cluster.sign(&csr) else {
        return;
    };
    let facts = fuzzing::read(&signed).expect("our own certificate");
    assert_eq!(
        (&*facts.node_id, &*facts.role, &*facts.cluster_id),
        ("node", WORKER, "cluster")
    );
    let (is_ca, names) = fuzzing::powers(&signed).expect("our own certificate");
    assert!(!is_ca);
    assert_eq!(names, ["DNSName(swarm-worker)", "DNSName(node)"]);
}

/// A certificate that a node gets as its own and as its root. See `mutate` for the input.
pub fn certificate(data: &[u8]) {
    let cluster = cluster();
    let Some(pem) = mutate(data, &cluster.cert_pem) else {
        return;
    };
    let ours = fuzzing::read(&cluster.cert_pem).expect("our own certificate");
    if let Ok(facts) = cluster.take(&pem) {
        assert_eq!(facts, ours, "a modified certificate was accepted");
        assert_eq!(
            data[0] % 2,
            1,
            "a certificate that the root did not sign was accepted"
        );
    }
    assert!(
        cluster.take_root(&pem).is_err(),
        "a node certificate was accepted as a root"
    );
    let _ = fuzzing::read(&pem);
    let _ = fuzzing::powers(&pem);
}

/// Returns the input after an even first byte. After an odd first byte, returns `valid` with single bytes replaced, as
/// listed in the input: `u16 offset ‖ byte`, and so on.
fn mutate(data: &[u8], valid: &[u8]) -> Option<Vec<u8>> {
    let (mode, rest) = data.split_first()?;
    if mode % 2 == 0 {
        return Some(rest.to_vec());
    }
    let mut mutated = valid.to_vec();
    for [high, low, byte] in rest.as_chunks::<3>().0 {
        let offset = usize::from(u16::from_be_bytes([*high, *low])) % mutated.len();
        mutated[offset] = *byte;
    }
    Some(mutated)
}

/// Data that a manager gets from another one. The first byte selects a Raft message (0), the request in an entry (1) or a snapshot
/// (2).
pub fn store(data: &[u8]) {
    let Some((what, bytes)) = data.split_first() else {
        return;
    };
    match what % 3 {
        0 => {
            let _ = raft_store::fuzzing::message(bytes);
        }
        1 => {
            if let Ok(request) = pb::InternalRaftRequest::decode(bytes) {
                apply(request);
            }
        }
        _ => {
            let Ok(snapshot) = pb::StoreSnapshot::decode(bytes) else {
                return;
            };
            if let Ok((state, again)) = raft_store::fuzzing::snapshot(snapshot) {
                check_indices(&state);
                let (same, _) = raft_store::fuzzing::snapshot(again).expect("our own snapshot");
                assert_eq!(sizes(&state), sizes(&same));
            }
        }
    }
}

/// The files of a Docker manager. The first byte selects a log file (0), the records of one, as `kind ‖ length ‖ data` (1), or a
/// snapshot (2).
pub fn docker_log(data: &[u8]) {
    let Some((what, bytes)) = data.split_first() else {
        return;
    };
    match what % 3 {
        0 => raft_store::fuzzing::docker_log(&[bytes.to_vec()], 0),
        1 => {
            let (mut records, mut rest) = (Vec::new(), bytes);
            while let [kind, length, data @ ..] = rest {
                let (data, after) = data.split_at(data.len().min((*length).into()));
                records.push(((*kind).into(), data.to_vec()));
                rest = after;
            }
            let file = raft_store::fuzzing::docker_log_file(records);
            raft_store::fuzzing::docker_log(&[file], 0);
        }
        _ => raft_store::fuzzing::docker_snapshot(bytes),
    }
}

/// Applies a request to an empty state, completely or not at all.
fn apply(request: pb::InternalRaftRequest) {
    let Ok(commit) = State::default().apply(7, request.action) else {
        return;
    };
    assert_eq!(commit.state.version, 7);
    check_indices(&commit.state);
    assert!(commit.state.diff(&commit.state).is_empty());
}

fn check_indices(state: &State) {
    for task in state.tasks.values() {
        let found = state.service_tasks(&task.service_id);
        let times = found.filter(|other| other.id == task.id).count();
        assert_eq!(times, usize::from(!task.service_id.is_empty()));
    }
}

fn sizes(state: &State) -> [usize; 7] {
    [
        state.nodes.len(),
        state.services.len(),
        state.tasks.len(),
        state.networks.len(),
        state.clusters.len(),
        state.secrets.len(),
        state.configs.len(),
    ]
}
