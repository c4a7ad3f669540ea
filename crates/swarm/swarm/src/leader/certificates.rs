//! The gRPC services `CA` and `NodeCA`: they tell joining nodes the root CA, and issue certificates to nodes that present a join
//! token or their present certificate.
//!
//! SwarmKit stores a pending request, which a loop signs later. Here the request is signed at once and stored as issued in one
//! transaction, so a node finds its certificate the first time it asks.

use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use raft_store::Tx;
use swarm_wire::pb;
use tonic::{Request, Response, Status};
use tracing::info;

use super::approval::check_approval;
use super::background::Background;
use crate::anywhere::rules::{MANAGERS_NEED, NEEDS_TUNNEL};
use crate::anywhere::{Phase, Switch, encryption};
use crate::ca::external::ExternalCa;
use crate::ca::root::{DEFAULT_EXPIRY, RootCa};
use crate::ca::{Error, LimitedToken, MANAGER, UnlockKey, WORKER, expired, token};
use crate::certificate::Subject;
use crate::id::new_id;
use crate::replica::access::{ANY_NODE, MANAGERS, authorize, peer};
use crate::replica::grpc_store::{ClusterStore, store_status};
use crate::tls::Live;

/// Size limit for a certificate request; one for a P-256 key has some 400 bytes.
const MAX_CSR: usize = 16 << 10;
/// How long a status call waits for the certificate. Clients give up after 5 s and call again.
const STATUS_WAIT: Duration = Duration::from_secs(10);

#[derive(Clone)]
pub(super) struct Certificates {
    cluster: ClusterStore,
    /// With which an external CA knows this manager.
    own: Live,
    background: Background,
}

impl Certificates {
    pub fn new(cluster: ClusterStore, own: Live, background: Background) -> Self {
        Self {
            cluster,
            own,
            background,
        }
    }

    /// Has the external CA sign a certificate request, or signs it with the swarm's own CA.
    async fn sign(
        &self,
        cluster: &pb::Cluster,
        node_id: &str,
        role: pb::NodeRole,
        csr: Vec<u8>,
    ) -> Result<pb::Certificate, Status> {
        let unavailable = |error: Error| Status::unavailable(error.to_string());
        let external = ExternalCa::of(cluster, &self.own.get()).map_err(unavailable)?;
        let Some(external) = external else {
            return sign(cluster, node_id, role, csr);
        };
        let subject = Subject {
            node_id: node_id.to_owned(),
            role: unit(role).to_owned(),
            cluster_id: cluster.id.clone(),
        };
        let signed = external.sign(&csr, &subject).await.map_err(unavailable)?;
        Ok(issued_certificate(cluster, node_id, role, csr, signed))
    }

    /// Refuses a node that would advertise an address behind NAT: it would get tasks that nobody
    /// reaches. Through a load balancer in front of the managers, the source address means nothing.
    fn check_path(
        &self,
        path: &pb::JoinPath,
        seen: IpAddr,
        role: pb::NodeRole,
    ) -> Result<(), Status> {
        let state = self.cluster.view();
        let own = path.node_ip.parse::<IpAddr>();
        let gets_tunnel = own
            .iter()
            .any(|own| encryption::blocking_address(&state, "", *own).is_some());
        let has_tunnel = gets_tunnel || Switch::of(&state).phase == Phase::On;
        if has_tunnel && role == pb::NodeRole::Worker {
            return Ok(());
        }
        let group = self.cluster.store.status();
        let is_direct = group
            .borrow()
            .members
            .values()
            .any(|m| m.addr == path.manager_addr);
        match own {
            Ok(own) if is_direct && own != seen && has_tunnel => {
                Err(Status::failed_precondition(format!(
                    "this node is behind NAT (its address is {own}, but the manager sees {seen}): \
                     {MANAGERS_NEED}"
                )))
            }
            Ok(own) if is_direct && own != seen => Err(Status::failed_precondition(format!(
                "this node is behind NAT: its address is {own}, but the manager sees {seen}, so other \
                 nodes would not reach its containers. Run `pontoon swarm anywhere on` on a \
                 manager, and join again. Or forward 7946/tcp, 7946/udp and the data path \
                 port (4789/udp by default) to it and join with --advertise-addr {seen}, or connect \
                 the nodes by a VPN. To join all the same, use --advertise-addr {own}"
            ))),
            _ => Ok(()),
        }
    }

    /// Issues a certificate to a new node that presents a join token.
    async fn issue_new(
        &self,
        request: pb::IssueNodeCertificateRequest,
        seen: IpAddr,
    ) -> Result<pb::IssueNodeCertificateResponse, Status> {
        let cluster = self.cluster.cluster()?;
        let tokens = cluster
            .root_ca
            .as_ref()
            .and_then(|ca| ca.join_tokens.as_ref());
        let (is_manager, is_worker) = tokens.map_or((false, false), |tokens| {
            (
                token::matches(&tokens.manager, &request.token),
                token::matches(&tokens.worker, &request.token),
            )
        });
        let invalid =
            || Status::invalid_argument("A valid join token is necessary to join this cluster");
        let annotations = cluster
            .spec
            .as_ref()
            .and_then(|spec| spec.annotations.as_ref());
        let limited = annotations.and_then(|a| LimitedToken::find(&a.labels, &request.token));
        let role = if is_manager {
            pb::NodeRole::Manager
        } else if is_worker {
            pb::NodeRole::Worker
        } else {
            limited.as_ref().ok_or_else(invalid)?.role
        };
        let state = self.cluster.view();
        let needs_tunnel = !Switch::of(&state).is_off()
            || encryption::blocking_address(&state, "", seen).is_some();
        if needs_tunnel && !request.has_tunnel {
            return Err(Status::failed_precondition(NEEDS_TUNNEL));
        }
        if let Some(path) = &request.path {
            self.check_path(path, seen, role)?;
        }
        let node_id = new_id();
        let signed = self.sign(&cluster, &node_id, role, request.csr);
        let certificate = signed.await?;
        let node = pb::Node {
            id: node_id.clone(),
            role: role.into(),
            certificate: Some(certificate),
            spec: Some(pb::NodeSpec {
                desired_role: role.into(),
                membership: pb::node_spec::Membership::Accepted.into(),
                availability: request.availability,
                ..Default::default()
            }),
            vxlanudp_port: cluster.vxlanudp_port,
            ..Default::default()
        };
        let create = |tx: &mut Tx| {
            if limited.is_some() {
                let stored = tx.state().clusters.get(&cluster.id).cloned();
                let mut cluster = Arc::unwrap_or_clone(stored.ok_or_else(invalid)?);
                let spec = cluster.spec.get_or_insert_default();
                let labels = &mut spec.annotations.get_or_insert_default().labels;
                LimitedToken::redeem(labels, &request.token).ok_or_else(invalid)?;
                tx.update(cluster).map_err(store_status)?;
            }
            tx.create(node.clone()).map_err(store_status)
        };
        self.cluster.update(create).await?;
        info!(node.id = node_id, "node joined the swarm");
        Ok(issued(node_id, pb::node_spec::Membership::Accepted.into()))
    }

    /// Issues a new certificate to a node that has one.
    async fn renew(
        &self,
        node_id: String,
        csr: Vec<u8>,
    ) -> Result<pb::IssueNodeCertificateResponse, Status> {
        let cluster = self.cluster.cluster()?;
        let missing = || {
            Status::not_found(format!(
                "node {node_id} not found when attempting to renew certificate"
            ))
        };
        let state = self.cluster.view();
        let role = state.nodes.get(&node_id).ok_or_else(missing)?.role();
        let certificate = self.sign(&cluster, &node_id, role, csr).await?;
        let update = |tx: &mut Tx| {
            let stored = tx.state().nodes.get(&node_id).cloned();
            let mut node = Arc::unwrap_or_clone(stored.ok_or_else(missing)?);
            if node.role() != role {
                // While an external CA signed. The node asks again.
                return Err(Status::unavailable("the node's role has changed"));
            }
            node.certificate = Some(certificate.clone());
            if let Some(annotations) = node.spec.as_mut().and_then(|s| s.annotations.as_mut()) {
                annotations
                    .labels
                    .remove(crate::labels::EXPIRED_CERTIFICATE.name);
            }
            let membership = node.spec.as_ref().map_or(0, |spec| spec.membership);
            tx.update(node).map_err(store_status)?;
            Ok(membership)
        };
        let membership = self.cluster.update(update).await?;
        Ok(issued(node_id, membership))
    }

    async fn wait_until_issued(
        &self,
        node_id: &str,
    ) -> Result<pb::NodeCertificateStatusResponse, Status> {
        use pb::issuance_status::State;

        let mut watcher = self.cluster.watch();
        let mut state = self.cluster.view();
        loop {
            let node = state
                .nodes
                .get(node_id)
                .ok_or_else(|| Status::not_found("NotFound"))?;
            let certificate = node.certificate.clone().unwrap_or_default();
            let status = certificate.status.clone().unwrap_or_default();
            if !matches!(
                status.state(),
                State::Unknown | State::Pending | State::Renew
            ) {
                return Ok(pb::NodeCertificateStatusResponse {
                    status: Some(status),
                    certificate: Some(certificate),
                });
            }
            state = watcher.next().await.ok_or_else(stopping)?;
        }
    }
}

#[tonic::async_trait]
impl pb::ca_server::Ca for Certificates {
    async fn get_root_ca_certificate(
        &self,
        _: Request<pb::GetRootCaCertificateRequest>,
    ) -> Result<Response<pb::GetRootCaCertificateResponse>, Status> {
        let cluster = self.cluster.cluster()?;
        let certificate = cluster.root_ca.as_ref().map(|ca| ca.ca_cert.clone());
        Ok(Response::new(pb::GetRootCaCertificateResponse {
            certificate: certificate.unwrap_or_default(),
        }))
    }

    /// Managers that join or come back encrypt their files with this key. It is empty without autolock.
    async fn get_unlock_key(
        &self,
        request: Request<pb::GetUnlockKeyRequest>,
    ) -> Result<Response<pb::GetUnlockKeyResponse>, Status> {
        authorize(&self.cluster, request.extensions(), MANAGERS)?;
        let cluster = self.cluster.cluster()?;
        Ok(Response::new(pb::GetUnlockKeyResponse {
            unlock_key: UnlockKey::of(&cluster).map_or_else(Vec::new, UnlockKey::into_bytes),
            version: cluster.meta.as_ref().and_then(|meta| meta.version),
        }))
    }
}

#[tonic::async_trait]
impl pb::node_ca_server::NodeCa for Certificates {
    async fn issue_node_certificate(
        &self,
        request: Request<pb::IssueNodeCertificateRequest>,
    ) -> Result<Response<pb::IssueNodeCertificateResponse>, Status> {
        let seen = peer(request.extensions())?.addr.ip().to_canonical();
        let known = authorize(&self.cluster, request.extensions(), ANY_NODE);
        let request = request.into_inner();
        if request.csr.is_empty() || request.csr.len() > MAX_CSR {
            return Err(Status::invalid_argument("InvalidArgument"));
        }
        let response = match known {
            Ok(caller) => self.renew(caller.node_id, request.csr).await?,
            Err(_) => match expired::node_id(&request.token) {
                Some(node_id) => {
                    check_approval(&self.cluster, node_id, &request.csr).await?;
                    self.renew(node_id.to_owned(), request.csr).await?
                }
                None => self.issue_new(request, seen).await?,
            },
        };
        Ok(Response::new(response))
    }

    async fn node_certificate_status(
        &self,
        request: Request<pb::NodeCertificateStatusRequest>,
    ) -> Result<Response<pb::NodeCertificateStatusResponse>, Status> {
        let node_id = request.into_inner().node_id;
        if node_id.is_empty() {
            return Err(Status::invalid_argument("InvalidArgument"));
        }
        let issued = self
            .background
            .until_stopping(self.wait_until_issued(&node_id));
        let response = tokio::time::timeout(STATUS_WAIT, issued)
            .await
            .map_err(|_| Status::deadline_exceeded("certificate is pending"))?
            .ok_or_else(stopping)?;
        Ok(Response::new(response?))
    }
}

fn stopping() -> Status {
    Status::unavailable("the manager is stopping")
}

fn issued(node_id: String, node_membership: i32) -> pb::IssueNodeCertificateResponse {
    pb::IssueNodeCertificateResponse {
        node_id,
        node_membership,
    }
}

/// Signs a node's certificate request with the cluster's CA. While the root CA is being replaced the next one signs, and its
/// cross-signed certificate is added, so that nodes with the old root accept it too.
pub(crate) fn sign(
    cluster: &pb::Cluster,
    node_id: &str,
    role: pb::NodeRole,
    csr: Vec<u8>,
) -> Result<pb::Certificate, Status> {
    let ca = cluster.root_ca.clone().unwrap_or_default();
    let (cert_pem, key_pem) = match ca.root_rotation {
        Some(next) => (next.ca_cert, next.ca_key),
        None => (ca.ca_cert, ca.ca_key),
    };
    let root = RootCa { cert_pem, key_pem };
    let expiry = cluster
        .spec
        .as_ref()
        .and_then(|spec| spec.ca_config.as_ref()?.node_cert_expiry)
        .and_then(|expiry| Duration::try_from(expiry).ok())
        .unwrap_or(DEFAULT_EXPIRY);
    let signed = root
        .sign(&csr, node_id, unit(role), &cluster.id, expiry)
        .map_err(|error| Status::invalid_argument(error.to_string()))?;
    Ok(issued_certificate(cluster, node_id, role, csr, signed))
}

fn unit(role: pb::NodeRole) -> &'static str {
    match role {
        pb::NodeRole::Manager => MANAGER,
        pb::NodeRole::Worker => WORKER,
    }
}

/// Returns a signed certificate as it is stored. The next root CA's cross-signed certificate is added to it.
fn issued_certificate(
    cluster: &pb::Cluster,
    node_id: &str,
    role: pb::NodeRole,
    csr: Vec<u8>,
    mut certificate: Vec<u8>,
) -> pb::Certificate {
    let root = cluster.root_ca.as_ref();
    if let Some(next) = root.and_then(|root| root.root_rotation.as_ref()) {
        certificate.extend(&next.cross_signed_ca_cert);
    }
    pb::Certificate {
        role: role.into(),
        csr,
        status: Some(pb::IssuanceStatus {
            state: pb::issuance_status::State::Issued.into(),
            err: String::new(),
        }),
        certificate,
        cn: node_id.to_owned(),
    }
}
