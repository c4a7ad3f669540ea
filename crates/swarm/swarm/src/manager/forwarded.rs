//! SwarmKit's metadata of a forwarded call: who has called the manager that forwards it.

use tonic::Status;
use tonic::codegen::http::{HeaderMap, HeaderValue};

use crate::ca::certificate::Subject;
use crate::tls::listen::TlsClient;

const FORWARDED: &str = "forwarded_cert";
const NODE_ID: &str = "forwarded_cert_cn";
const ROLE: &str = "forwarded_cert_ou";
const CLUSTER_ID: &str = "forwarded_cert_org";
const REMOTE_ADDR: &str = "remote_addr";
/// Its presence says that the call was forwarded already.
pub(super) const REDIRECT: &str = "redirect";

/// Names `caller` as the origin of a call that this manager forwards.
pub(super) fn set_origin(headers: &mut HeaderMap, caller: &TlsClient) -> Result<(), Status> {
    let addr = caller.addr.to_string();
    let mut values = vec![
        (FORWARDED, "true"),
        (REMOTE_ADDR, addr.as_str()),
        (REDIRECT, addr.as_str()),
    ];
    // Without a certificate, SwarmKit sends empty names and no role.
    match &caller.subject {
        Some(subject) => values.extend([
            (NODE_ID, subject.node_id.as_str()),
            (CLUSTER_ID, subject.cluster_id.as_str()),
            (ROLE, subject.role.as_str()),
        ]),
        None => values.extend([(NODE_ID, ""), (CLUSTER_ID, "")]),
    }
    for name in [FORWARDED, NODE_ID, CLUSTER_ID, ROLE, REMOTE_ADDR, REDIRECT] {
        headers.remove(name);
    }
    for (name, value) in values {
        let value = HeaderValue::from_str(value)
            .map_err(|_| Status::invalid_argument("invalid name in the certificate"))?;
        headers.insert(name, value);
    }
    Ok(())
}

/// Returns the origin that `forwarder` claims for a call, or `None` if it is its own call.
pub(super) fn origin(headers: &HeaderMap, forwarder: &TlsClient) -> Option<TlsClient> {
    let header = |name| {
        let value = headers.get(name)?.to_str().ok();
        value.filter(|value| !value.is_empty())
    };
    if header(FORWARDED) != Some("true") {
        return None;
    }
    let subject = || {
        Some(Subject {
            node_id: header(NODE_ID)?.to_owned(),
            role: header(ROLE)?.to_owned(),
            cluster_id: header(CLUSTER_ID)?.to_owned(),
        })
    };
    let addr = header(REMOTE_ADDR).and_then(|addr| addr.parse().ok());
    Some(TlsClient {
        addr: addr.unwrap_or(forwarder.addr),
        subject: subject(),
    })
}
