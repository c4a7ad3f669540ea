//! Fuzz target for SwarmKit's messages. No input may cause a panic, and decoded messages must encode and decode to the same
//! again.

use prost::Message;
use swarm_wire::pb;

/// Decodes a message. The first byte selects its type.
pub fn messages(data: &[u8]) {
    let Some((which, bytes)) = data.split_first() else {
        return;
    };
    match which % 14 {
        0 => check::<pb::IssueNodeCertificateRequest>(bytes),
        1 => check::<pb::IssueNodeCertificateResponse>(bytes),
        2 => check::<pb::NodeCertificateStatusResponse>(bytes),
        3 => check::<pb::GetRootCaCertificateResponse>(bytes),
        4 => check::<pb::SessionRequest>(bytes),
        5 => check::<pb::SessionMessage>(bytes),
        6 => check::<pb::AssignmentsRequest>(bytes),
        7 => check::<pb::AssignmentsMessage>(bytes),
        8 => check::<pb::UpdateTaskStatusRequest>(bytes),
        9 => check::<pb::HeartbeatRequest>(bytes),
        10 => check::<pb::PublishLogsMessage>(bytes),
        11 => check::<pb::SubscriptionMessage>(bytes),
        12 => check::<pb::AttachNetworkRequest>(bytes),
        _ => check::<pb::Snapshot>(bytes),
    }
}

fn check<M: Message + Default>(bytes: &[u8]) {
    let Ok(message) = M::decode(bytes) else {
        return;
    };
    let again = message.encode_to_vec();
    assert_eq!(again.len(), message.encoded_len());
    // Encoding may make a message longer: a number of one byte can become one of ten.
    assert!(again.len() <= 10 * bytes.len());
    // Compare the bytes, not the messages: a float may be NaN, which is not equal to itself.
    let same = M::decode(again.as_slice()).expect("our own bytes");
    assert_eq!(same.encode_to_vec(), again);
}
