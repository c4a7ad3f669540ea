//! Forwarded calls, removed nodes, and the limits for clients without a certificate.

use futures_util::StreamExt as _;
use http_body_util::StreamBody;
use hyper::body::{Bytes, Frame};
use pb::control_client::ControlClient;
use pb::node_ca_client::NodeCaClient;
use pb::watch_client::WatchClient;
use tonic::body::Body;
use tower::ServiceExt as _;

use super::*;

const SOON: Duration = Duration::from_secs(5);

/// A call that its sender says it forwards for a manager.
fn forwarded<T>(message: T, node_id: &str, cluster_id: &str) -> tonic::Request<T> {
    let mut request = tonic::Request::new(message);
    for (name, value) in [
        ("forwarded_cert", "true"),
        ("forwarded_cert_cn", node_id),
        ("forwarded_cert_ou", MANAGER),
        ("forwarded_cert_org", cluster_id),
    ] {
        request.metadata_mut().insert(name, value.parse().unwrap());
    }
    request
}

/// Removes a node, and waits until `manager` knows it.
async fn remove(swarm: &Swarm, node_id: &str, manager: &Manager) {
    swarm.worker(node_id).await;
    let control = swarm.manager.control();
    control.remove_node(node_id, true).await.unwrap();
    manager.read().await.unwrap();
}

fn assert_denied<T>(result: Result<T, Status>, reason: &str) {
    let status = result.map(drop).unwrap_err();
    assert!(denied(&status).contains(reason), "{status}");
}

#[tokio::test(flavor = "multi_thread")]
async fn forwarder_and_origin_are_checked_by_leader_and_follower() {
    let (swarm, dir) = (Swarm::new().await, tempfile::tempdir().unwrap());
    let follower = leadership::second(&swarm, &dir).await;
    let ours = swarm.identity.cluster_id.as_str();
    swarm.worker("demoted").await;
    remove(&swarm, "gone", &follower).await;
    for addr in [swarm.addr(), follower.local_addr().to_string()] {
        for (forwarder, origin, refusal) in [
            (("m", MANAGER, ours), ("o", ours), ""),
            (("demoted", MANAGER, ours), ("o", ours), "not a manager"),
            (("gone", MANAGER, ours), ("o", ours), "gone was removed"),
            (("m", MANAGER, "other"), ("o", ours), "organization"),
            (("w", WORKER, ours), ("o", ours), "forwarder role"),
            (("m", MANAGER, ours), ("gone", ours), "gone was removed"),
            (("m", MANAGER, ours), ("o", "other"), "organization"),
            (("m", MANAGER, ours), ("", ours), "no verified chains"),
        ] {
            let (id, role, cluster_id) = forwarder;
            let channel = swarm.channel_to(&addr, id, role, cluster_id).await;
            let list = forwarded(pb::ListNodesRequest::default(), origin.0, origin.1);
            let key = forwarded(pb::GetUnlockKeyRequest {}, origin.0, origin.1);
            let check = forwarded(pb::HealthCheckRequest::default(), origin.0, origin.1);
            for result in [
                ControlClient::new(channel.clone())
                    .list_nodes(list)
                    .await
                    .map(drop),
                CaClient::new(channel.clone())
                    .get_unlock_key(key)
                    .await
                    .map(drop),
                HealthClient::new(channel).check(check).await.map(drop),
            ] {
                if refusal.is_empty() {
                    result.unwrap();
                } else {
                    assert_denied(result, refusal);
                }
            }
        }
    }

    // Nor does a removed manager get a certificate in the name of one that is left.
    let request = pb::IssueNodeCertificateRequest {
        csr: Request::create().unwrap().csr_pem,
        ..Default::default()
    };
    let request = forwarded(request, &swarm.identity.node_id, ours);
    let mut client = NodeCaClient::new(swarm.channel("gone", MANAGER, ours).await);
    assert_denied(client.issue_node_certificate(request).await, "removed");
}

#[tokio::test(flavor = "multi_thread")]
async fn demotion_ends_a_managers_rights_before_its_certificate_expires() {
    let swarm = Swarm::new().await;
    let channel = swarm
        .channel("old", MANAGER, &swarm.identity.cluster_id)
        .await;
    let entry = pb::watch_request::WatchEntry {
        kind: "node".into(),
        action: pb::WatchActionKind::WatchActionCreate.into(),
        filters: Vec::new(),
    };
    let request = pb::WatchRequest {
        entries: vec![entry],
        ..Default::default()
    };
    let watch = WatchClient::new(channel.clone()).watch(request).await;
    let mut stream = watch.unwrap().into_inner();
    stream.message().await.unwrap().unwrap();

    swarm.worker("old").await;
    let next = timeout(lab::time_limit(SOON), stream.message()).await;
    assert_denied(next.unwrap(), "not a manager");
    let mut control = ControlClient::new(channel.clone());
    let nodes = control.list_nodes(pb::ListNodesRequest::default()).await;
    assert_denied(nodes, "not a manager");
    let key = CaClient::new(channel)
        .get_unlock_key(pb::GetUnlockKeyRequest {})
        .await;
    assert_denied(key, "not a manager");
}

#[tokio::test(flavor = "multi_thread")]
async fn removal_ends_open_streams_and_connections() {
    let swarm = Swarm::new().await;
    let ours = swarm.identity.cluster_id.as_str();
    let entry = pb::watch_request::WatchEntry {
        kind: "cluster".into(),
        action: pb::WatchActionKind::WatchActionUpdate.into(),
        filters: Vec::new(),
    };
    let request = pb::WatchRequest {
        entries: vec![entry],
        ..Default::default()
    };
    let watch = async |channel: &Channel, request| {
        let mut client = WatchClient::new(channel.clone());
        let mut stream = client.watch(request).await.unwrap().into_inner();
        stream.message().await.unwrap().unwrap();
        stream
    };
    let gone = swarm.channel("gone", MANAGER, ours).await;
    let stays = swarm.channel("stays", MANAGER, ours).await;
    let ending = [
        watch(&gone, tonic::Request::new(request.clone())).await,
        watch(&gone, forwarded(request.clone(), "stays", ours)).await,
        watch(&stays, forwarded(request.clone(), "gone", ours)).await,
    ];
    let mut lasting = watch(&stays, tonic::Request::new(request)).await;
    let mut raft = pb::raft_client::RaftClient::new(gone.clone());
    let upload = tokio::spawn(async move {
        let parts = futures_util::stream::pending::<pb::StreamRaftMessageRequest>();
        raft.stream_raft_message(parts).await
    });

    remove(&swarm, "gone", &swarm.manager).await;
    // The change of the cluster object has the new network keys: it must not be sent any more.
    for mut stream in ending {
        let next = timeout(lab::time_limit(SOON), stream.message())
            .await
            .unwrap();
        assert_denied(next, "gone was removed");
    }
    assert_denied(
        timeout(lab::time_limit(SOON), upload)
            .await
            .unwrap()
            .unwrap(),
        "removed",
    );
    assert!(lasting.message().await.unwrap().is_some());
    let closed = async {
        loop {
            let mut client = HealthClient::new(gone.clone());
            let refused = client.check(pb::HealthCheckRequest::default()).await;
            if refused.unwrap_err().code() != Code::PermissionDenied {
                return;
            }
        }
    };
    timeout(lab::time_limit(SOON), closed).await.unwrap();
}

#[lab::test(full)]
#[tokio::test(flavor = "multi_thread")]
async fn guests_send_only_few_and_small_requests() {
    let swarm = Swarm::new().await;
    let guest = tls::without_certificate(&swarm.identity.root_pem).unwrap();
    let guest = connect(&swarm.addr(), guest, CA).await.unwrap();
    // Announces a message of 4 MB, sends a part of it, and never ends.
    let unfinished = |bytes: usize| {
        let start = [&[0][..], &4_000_000u32.to_be_bytes(), &vec![0; bytes]].concat();
        let frames = futures_util::stream::iter([Ok::<_, Status>(Frame::data(Bytes::from(start)))]);
        let body = StreamBody::new(frames.chain(futures_util::stream::pending()));
        let request = hyper::Request::post("/docker.swarmkit.v1.NodeCA/IssueNodeCertificate");
        let request = request.header("content-type", "application/grpc");
        guest
            .clone()
            .oneshot(request.body(Body::new(body)).unwrap())
    };
    let answer = timeout(lab::time_limit(SOON), unfinished(30_000))
        .await
        .unwrap()
        .unwrap();
    let status = Status::from_header_map(answer.headers()).unwrap();
    assert_eq!(status.code(), Code::ResourceExhausted, "{status}");

    let short = Duration::from_millis(300);
    let mut open: Vec<_> = (0..4).map(|_| tokio::spawn(unfinished(10))).collect();
    tokio::time::sleep(short).await;
    let mut client = CaClient::new(guest.clone());
    let fifth = client.get_root_ca_certificate(pb::GetRootCaCertificateRequest {});
    let mut fifth = std::pin::pin!(fifth);
    assert!(timeout(short, &mut fifth).await.is_err());
    open.iter_mut().for_each(|call| call.abort());
}

#[tokio::test(flavor = "multi_thread")]
async fn nodes_behind_one_address_are_counted_by_id() {
    let swarm = Swarm::new().await;
    let is_served = async |channel: &Channel| {
        let mut client = CaClient::new(channel.clone());
        let root = client.get_root_ca_certificate(pb::GetRootCaCertificateRequest {});
        root.await.is_ok()
    };
    let (root, request) = (swarm.root(), Request::create().unwrap());
    let open = async |id: &str| {
        let (ours, hour) = (&swarm.identity.cluster_id, Duration::from_secs(3600));
        let cert = root.sign(&request.csr_pem, id, WORKER, ours, hour).unwrap();
        let live = tls::Live::new(&root.cert_pem, &cert, &request.key_pem).unwrap();
        let channel = connect(&swarm.addr(), live.get().client.clone(), MANAGER).await;
        let channel = channel.ok()?;
        is_served(&channel).await.then_some(channel)
    };
    let mut channels = Vec::new();
    for _ in 0..64 {
        channels.push(open("greedy").await.unwrap());
    }
    assert!(open("greedy").await.is_none());
    for n in 0..100 {
        channels.push(open(&format!("n{n}")).await.unwrap());
    }
    tokio::time::sleep(Duration::from_millis(1200)).await;
    for channel in &channels {
        assert!(is_served(channel).await);
    }
}
