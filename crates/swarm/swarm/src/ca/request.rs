//! The node's side of getting a certificate: by joining with a token, or by renewing the one that it has.

use std::path::Path;
use std::time::{Duration, SystemTime};

use retry::Backoff;
use swarm_wire::pb;
use swarm_wire::pb::ca_client::CaClient;
use swarm_wire::pb::node_ca_client::NodeCaClient;
use tokio::time::{sleep, timeout};
use tonic::body::Body;
use tonic::client::GrpcService;
use tonic::{Code, Status};
use tracing::{debug, info};

use super::root::Request;
use super::token::JoinToken;
use super::{CA, Error, Identity, Lock, expired};
use crate::certificate::Leaf;
use crate::rpc::{RPC_TIMEOUT, with_deadline};
use crate::tls::dial::connect;
use crate::tls::{self, Credentials};

const ATTEMPTS: usize = 5;
/// The pause between attempts. It has no jitter, so that a join waits eight seconds like Docker's.
const RETRY: Duration = Duration::from_secs(2);

impl Identity {
    /// Joins a swarm, as a worker or a manager: that depends on the token. Fetches the root CA, checks it against the token, requests a certificate, and stores all of it
    /// in `dir`. With the `path` to the first of `remotes`, the leader refuses a node behind NAT.
    pub async fn request(
        dir: &Path,
        remotes: &[String],
        token: &str,
        availability: i32,
        mut path: Option<pb::JoinPath>,
    ) -> Result<Self, Error> {
        let parsed = JoinToken::parse(token)?;
        if parsed.fips {
            return Err(Error::Other(
                "node is not FIPS-enabled but cluster requires FIPS".into(),
            ));
        }
        if Identity::load(dir)?.is_some() {
            return Err(Error::Other(format!(
                "{}: this node has a swarm certificate already; leave that swarm first",
                dir.display()
            )));
        }
        let (remote, root_pem) = find_root(remotes, &parsed).await?;
        if remotes.first() != Some(&remote) {
            path = None;
        }
        let request = Request::create()?;
        let guest = tls::without_certificate(&root_pem)?;
        let client = NodeCaClient::new(connect(&remote, guest, CA).await?);
        let asked = pb::IssueNodeCertificateRequest {
            csr: request.csr_pem.clone(),
            token: token.to_owned(),
            availability,
            path,
            has_tunnel: true,
            ..Default::default()
        };
        let cert_pem = issue(client, asked).await?;
        // A manager's files are locked when it has the cluster object, which has the unlock key. Its keys are replaced then.
        let identity = Identity::new(dir, root_pem, cert_pem, request.key_pem, Lock::default())?;
        identity.save()?;
        info!(node.id = identity.node_id, "joined the swarm");
        Ok(identity)
    }
}

/// Returns the first manager that presents the root CA which the token belongs to, and that root CA.
async fn find_root(remotes: &[String], token: &JoinToken) -> Result<(String, Vec<u8>), Error> {
    let mut failure = Error::Other("no manager address to join".into());
    for attempt in 0..ATTEMPTS {
        if attempt > 0 {
            sleep(RETRY).await;
        }
        for remote in remotes {
            match fetch_root(remote).await {
                Ok(pem) => match token.check(&pem) {
                    Ok(()) => return Ok((remote.clone(), pem)),
                    // Trying again would not change the root.
                    Err(error) => return Err(error),
                },
                Err(status) => {
                    debug!(remote, %status, "failed to retrieve remote root CA certificate");
                    failure = Error::Rpc(status);
                }
            }
        }
    }
    Err(failure)
}

async fn fetch_root(remote: &str) -> Result<Vec<u8>, Status> {
    let unverified = tls::unverified().map_err(|error| Status::internal(error.to_string()))?;
    let channel = connect(remote, unverified, CA).await?;
    let request = with_deadline(pb::GetRootCaCertificateRequest {});
    let response = CaClient::new(channel)
        .get_root_ca_certificate(request)
        .await?;
    Ok(response.into_inner().certificate)
}

/// Requests a new certificate with the present one, and stores it with the root CA `root_pem`. New connections use both. The node
/// keeps its id. `channel` leads to a manager.
pub(crate) async fn renew<T: GrpcService<Body, ResponseBody = Body>>(
    identity: &Identity,
    channel: T,
    root_pem: &[u8],
) -> Result<(), Error> {
    replace(identity, channel, root_pem, Request::create()?, "").await
}

/// Asks the manager at `addr` for a new certificate in place of the expired one. Fails until a user has approved it.
pub(crate) async fn replace_expired(identity: &Identity, addr: &str) -> Result<(), Error> {
    let root_pem = identity.live.get().root_pem.clone();
    let guest = tls::without_certificate(&root_pem)?;
    let channel = connect(addr, guest, CA).await?;
    let request = Request::with_key(&identity.present_key()?)?;
    let token = expired::token(&identity.node_id);
    match replace(identity, channel, &root_pem, request, &token).await {
        Err(Error::Rpc(status)) if status.code() == Code::InvalidArgument => Err(Error::Other(
            "this node's certificate has expired. A Docker manager leads the swarm, which cannot replace it: let a Pontoon manager lead, or leave the swarm and join again".into(),
        )),
        replaced => replaced,
    }
}

async fn replace<T: GrpcService<Body, ResponseBody = Body>>(
    identity: &Identity,
    channel: T,
    root_pem: &[u8],
    request: Request,
    token: &str,
) -> Result<(), Error> {
    let asked = pb::IssueNodeCertificateRequest {
        csr: request.csr_pem.clone(),
        token: token.to_owned(),
        ..Default::default()
    };
    let cert_pem = issue(NodeCaClient::new(channel), asked).await?;
    let credentials = Credentials::new(root_pem, &cert_pem, &request.key_pem)?;
    let subject = &credentials.leaf.subject;
    if subject.node_id != identity.node_id || subject.cluster_id != identity.cluster_id {
        return Err(Error::Other(format!(
            "the manager issued a certificate for another node: {} of cluster {}",
            subject.node_id, subject.cluster_id
        )));
    }
    identity.replace(root_pem, &cert_pem, &request.key_pem, credentials)?;
    info!(node.id = identity.node_id, "certificate renewed");
    Ok(())
}

/// Sends the request, and waits until the certificate for this very request is issued.
async fn issue<T: GrpcService<Body, ResponseBody = Body>>(
    mut client: NodeCaClient<T>,
    request: pb::IssueNodeCertificateRequest,
) -> Result<Vec<u8>, Error> {
    use pb::issuance_status::State;

    let csr = request.csr.clone();
    let issued = client
        .issue_node_certificate(with_deadline(request))
        .await?;
    let node_id = issued.into_inner().node_id;
    let mut backoff = Backoff::new(Duration::from_secs(1), Duration::from_secs(30));
    loop {
        let request = pb::NodeCertificateStatusRequest {
            node_id: node_id.clone(),
        };
        let answered = client.node_certificate_status(with_deadline(request));
        match timeout(RPC_TIMEOUT, answered).await {
            Ok(Ok(response)) => {
                let response = response.into_inner();
                let state = response.status.unwrap_or_default().state();
                if let Some(certificate) = response.certificate
                    && matches!(state, State::Issued | State::Rotate)
                    && certificate.csr == csr
                {
                    if Leaf::parse(&certificate.certificate)?.not_after <= SystemTime::now() {
                        return Err(Error::Other(
                            "the manager issued a certificate that has expired already: compare the clocks of both hosts".into(),
                        ));
                    }
                    return Ok(certificate.certificate);
                }
            }
            Ok(Err(status)) if timed_out(&status) => {}
            Ok(Err(status)) => return Err(status.into()),
            Err(_) => {}
        }
        debug!(node.id = node_id, "the certificate has not been issued yet");
        sleep(backoff.pause()).await;
    }
}

fn timed_out(status: &Status) -> bool {
    matches!(status.code(), Code::DeadlineExceeded | Code::Cancelled)
}
