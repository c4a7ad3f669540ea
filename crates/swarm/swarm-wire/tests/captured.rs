//! Decodes messages captured from dockerd 20.10:
//!
//! * tasks from a node's task database: one of a service with nearly every option of `docker service create`, and one that
//!   attaches a standalone container to a network;
//! * Docker's side of every call between a worker and a manager.

#![allow(clippy::unwrap_used, reason = "a panic is how a test fails")]

use prost::Message;
use swarm_wire::pb;

/// Decodes a task and checks that no field was ignored: the task must encode to the same number of bytes. The bytes
/// themselves may differ, because Docker writes map entries in random order.
fn decode_task(bytes: &[u8]) -> pb::Task {
    let task = pb::Task::decode(bytes).unwrap();
    assert_eq!(task.encoded_len(), bytes.len(), "{task:#?}");
    task
}

#[test]
fn a_service_task_decodes_completely() {
    let task = decode_task(include_bytes!("captured/docker-20.10-service-task.pb"));
    assert_eq!(
        (task.slot, task.desired_state),
        (1, pb::TaskState::Running.into())
    );
    assert_eq!(task.service_annotations.unwrap().labels["sl"], "1");
    let spec = task.spec.unwrap();
    let Some(pb::task_spec::Runtime::Container(c)) = spec.runtime else {
        panic!("no container");
    };
    assert_eq!(
        (c.image.as_str(), &c.args[..]),
        ("busybox:latest", &["sleep".to_owned(), "1d".to_owned()][..])
    );
    assert_eq!(c.env, ["A=b", "T={{.Task.Slot}}"]);
    assert_eq!(
        (c.hostname.as_str(), c.user.as_str(), c.dir.as_str()),
        ("hn", "1:2", "/")
    );
    assert_eq!(c.hosts, ["10.0.0.9 x"]);
    assert_eq!(
        (c.tty, c.read_only, c.init, c.pids_limit),
        (true, true, Some(true), 50)
    );
    assert_eq!(
        (&c.capability_add[..], &c.capability_drop[..]),
        (
            &["CAP_NET_ADMIN".to_owned()][..],
            &["CAP_MKNOD".to_owned()][..]
        )
    );
    let limits = spec.resources.unwrap().limits.unwrap();
    assert_eq!(
        (limits.nano_cpus, limits.memory_bytes),
        (500_000_000, 64 << 20)
    );
    let secret = &c.secrets[0];
    let Some(pb::secret_reference::Target::File(file)) = &secret.target else {
        panic!("no file");
    };
    assert_eq!(
        (
            secret.secret_name.as_str(),
            file.name.as_str(),
            file.uid.as_str(),
            file.mode
        ),
        ("s1", "t", "1", 0o400)
    );
    assert_eq!(c.healthcheck.unwrap().test, ["CMD-SHELL", "true"]);
    assert_eq!(spec.restart.unwrap().max_attempts, 3);
    assert_eq!(spec.placement.unwrap().constraints, ["node.role==manager"]);
    // The ingress network comes first, because of the published port.
    let names: Vec<_> = task
        .networks
        .iter()
        .map(|n| {
            n.network
                .as_ref()
                .unwrap()
                .spec
                .as_ref()
                .unwrap()
                .annotations
                .as_ref()
                .unwrap()
                .name
                .as_str()
        })
        .collect();
    assert_eq!(names, ["ingress", "net"]);
    assert_eq!(task.networks[1].aliases, ["al"]);
    let net = task.networks[1].network.as_ref().unwrap();
    let options = &net.driver_state.as_ref().unwrap().options;
    assert_eq!(
        options["com.docker.network.driver.overlay.vxlanid_list"],
        "4097"
    );
    assert_eq!(options["com.docker.network.driver.mtu"], "1400");
    let endpoint = task.endpoint.unwrap();
    assert_eq!(endpoint.virtual_ips.len(), 2);
    let ports: Vec<_> = endpoint
        .ports
        .iter()
        .map(|p| (p.target_port, p.published_port, p.publish_mode, p.protocol))
        .collect();
    assert_eq!(ports, [(80, 8080, 0, 0), (81, 8081, 1, 1)]);
}

#[test]
fn a_network_attachment_task_decodes_completely() {
    let task = decode_task(include_bytes!("captured/docker-20.10-attachment-task.pb"));
    let Some(pb::task_spec::Runtime::Attachment(attachment)) = task.spec.unwrap().runtime else {
        panic!("no attachment");
    };
    assert_eq!(attachment.container_id.len(), 64);
    assert_eq!(task.networks.len(), 1);
    assert_eq!(task.networks[0].addresses, ["10.99.3.77/24"]);
}

/// Decodes a message and returns the length of its encoding. It must be the same as before, or a field was ignored.
fn encoded_len<M: Message + Default>(bytes: &[u8]) -> usize {
    M::decode(bytes).unwrap().encoded_len()
}

/// All calls from joining a swarm to leaving it, first with Docker's manager and our worker, then the other way round.
/// `captured/docker-20.10.rpc` has one of Docker's messages per line.
#[test]
fn every_message_of_docker_decodes_completely() {
    let mut kinds = Vec::new();
    for line in include_str!("captured/docker-20.10.rpc").lines() {
        let (kind, hex) = line.split_once(' ').unwrap_or((line, ""));
        let bytes = hex::decode(hex).unwrap();
        let len = match kind {
            "GetRootCaCertificateResponse" => {
                encoded_len::<pb::GetRootCaCertificateResponse>(&bytes)
            }
            "IssueNodeCertificateResponse" => {
                encoded_len::<pb::IssueNodeCertificateResponse>(&bytes)
            }
            "NodeCertificateStatusResponse" => {
                encoded_len::<pb::NodeCertificateStatusResponse>(&bytes)
            }
            "SessionMessage" => encoded_len::<pb::SessionMessage>(&bytes),
            "HeartbeatResponse" => encoded_len::<pb::HeartbeatResponse>(&bytes),
            "AssignmentsMessage" => encoded_len::<pb::AssignmentsMessage>(&bytes),
            "UpdateTaskStatusResponse" => encoded_len::<pb::UpdateTaskStatusResponse>(&bytes),
            "AttachNetworkResponse" => encoded_len::<pb::AttachNetworkResponse>(&bytes),
            "DetachNetworkResponse" => encoded_len::<pb::DetachNetworkResponse>(&bytes),
            "SubscriptionMessage" => encoded_len::<pb::SubscriptionMessage>(&bytes),
            "GetRootCaCertificateRequest" => encoded_len::<pb::GetRootCaCertificateRequest>(&bytes),
            "IssueNodeCertificateRequest" => encoded_len::<pb::IssueNodeCertificateRequest>(&bytes),
            "NodeCertificateStatusRequest" => {
                encoded_len::<pb::NodeCertificateStatusRequest>(&bytes)
            }
            "SessionRequest" => encoded_len::<pb::SessionRequest>(&bytes),
            "HeartbeatRequest" => encoded_len::<pb::HeartbeatRequest>(&bytes),
            "AssignmentsRequest" => encoded_len::<pb::AssignmentsRequest>(&bytes),
            "UpdateTaskStatusRequest" => encoded_len::<pb::UpdateTaskStatusRequest>(&bytes),
            "AttachNetworkRequest" => encoded_len::<pb::AttachNetworkRequest>(&bytes),
            "DetachNetworkRequest" => encoded_len::<pb::DetachNetworkRequest>(&bytes),
            "ListenSubscriptionsRequest" => encoded_len::<pb::ListenSubscriptionsRequest>(&bytes),
            "PublishLogsMessage" => encoded_len::<pb::PublishLogsMessage>(&bytes),
            other => panic!("unknown message type {other}"),
        };
        assert_eq!(len, bytes.len(), "{kind} {hex}");
        kinds.push(kind);
    }
    kinds.dedup();
    assert_eq!(kinds.len(), 21, "{kinds:?}");
}
