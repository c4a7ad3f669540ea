//! SwarmKit's metadata of a forwarded call: who has called the manager that forwards it.

use tonic::Status;
use tonic::codegen::http::{HeaderMap, HeaderValue};

use crate::certificate::Subject;
use crate::tls::listen::TlsClient;

const FORWARDED: &str = "forwarded_cert";
const NODE_ID: &str = "forwarded_cert_cn";
const ROLE: &str = "forwarded_cert_ou";
const CLUSTER_ID: &str = "forwarded_cert_org";
const REMOTE_ADDR: &str = "remote_addr";
/// Its presence says that the call was forwarded already.
const REDIRECT: &str = "redirect";
const SECOND_REDIRECT: &str = "pontoon-second-redirect";

/// Lets a call pass two managers, because the first may not know yet that the second leads no
/// more. A third hop means that managers take each other for the leader.
pub(super) fn count_hop(headers: &mut HeaderMap) -> Result<(), Status> {
    if headers.contains_key(SECOND_REDIRECT) {
        return Err(Status::resource_exhausted(
            "more than one redirect to leader from: this manager",
        ));
    }
    if headers.contains_key(REDIRECT) {
        headers.insert(SECOND_REDIRECT, HeaderValue::from_static("true"));
    }
    Ok(())
}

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

#[test]
fn a_call_passes_two_managers_and_keeps_its_origin() {
    let client = |addr: &str| TlsClient {
        addr: addr.parse().unwrap(),
        subject: None,
    };
    let mut headers = HeaderMap::new();
    let mut caller = client("192.0.2.1:1");
    for _ in 0..2 {
        count_hop(&mut headers).unwrap();
        set_origin(&mut headers, &caller).unwrap();
        caller = origin(&headers, &client("192.0.2.2:2")).unwrap();
    }
    assert_eq!(caller.addr.to_string(), "192.0.2.1:1");
    assert!(count_hop(&mut headers).is_err());
}
