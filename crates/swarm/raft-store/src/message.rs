//! Raft messages and membership changes as they travel between managers: the formats of etcd's `raftpb`.

use prost011::Message as _;
use raft::eraftpb::{self as raftpb, ConfChangeType, MessageType};
use swarm_wire::pb;

use crate::error::Error;
use crate::limits::MAX_PART;

/// A message for another manager.
#[derive(Clone, Debug)]
pub struct Message {
    /// Raft id of the receiver.
    pub to: u64,
    /// The encoded message; a large snapshot is in several parts, to be sent one after another on one stream.
    pub parts: Vec<Vec<u8>>,
    pub is_snapshot: bool,
}

impl Message {
    pub(crate) fn new(mut message: raftpb::Message) -> Self {
        let is_snapshot = message.msg_type() == MessageType::MsgSnapshot;
        let parts = match &mut message.snapshot {
            Some(snapshot) if is_snapshot => {
                let data = std::mem::take(&mut snapshot.data);
                let part = |data: &[u8]| {
                    let mut part = message.clone();
                    part.snapshot.get_or_insert_with(Default::default).data = data.to_vec();
                    part.encode_to_vec()
                };
                data.chunks(MAX_PART).map(part).collect()
            }
            _ => vec![message.encode_to_vec()],
        };
        Self {
            to: message.to,
            parts,
            is_snapshot,
        }
    }
}

/// Puts the parts of a received message together.
pub fn decode(parts: &[Vec<u8>]) -> Result<raftpb::Message, Error> {
    let mut whole: Option<raftpb::Message> = None;
    for part in parts {
        let part = raftpb::Message::decode(part.as_slice())
            .map_err(|error| Error::Storage(format!("invalid raft message: {error}")))?;
        let Some(message) = &mut whole else {
            whole = Some(part);
            continue;
        };
        let snapshot = message.snapshot.get_or_insert_with(Default::default);
        snapshot.data.extend(part.snapshot.unwrap_or_default().data);
    }
    whole.ok_or_else(|| Error::Storage("empty raft message".into()))
}

/// A change of the managers' group.
#[derive(Clone, Debug, PartialEq)]
pub enum MemberChange {
    Add(pb::RaftMember),
    /// Removes the manager with this raft id.
    Remove(u64),
    /// The manager has another address.
    Update(pb::RaftMember),
}

/// A membership change in the log. raft-rs gives type 2 another meaning, so it never sees this.
#[derive(Clone, PartialEq, prost::Message)]
struct ConfChange {
    #[prost(uint64, tag = "1")]
    id: u64,
    #[prost(int32, tag = "2")]
    kind: i32,
    #[prost(uint64, tag = "3")]
    raft_id: u64,
    /// An encoded `RaftMember`.
    #[prost(bytes = "vec", tag = "4")]
    context: Vec<u8>,
}

const ADD: i32 = 0;
const REMOVE: i32 = 1;
const UPDATE: i32 = 2;

impl MemberChange {
    /// Encodes it as a log entry. `id` tells the proposer that it was applied.
    pub(crate) fn encode(&self, id: u64) -> Vec<u8> {
        use prost::Message as _;

        let (kind, raft_id, context) = match self {
            Self::Add(member) => (ADD, member.raft_id, member.encode_to_vec()),
            Self::Remove(raft_id) => (REMOVE, *raft_id, Vec::new()),
            Self::Update(member) => (UPDATE, member.raft_id, member.encode_to_vec()),
        };
        let change = ConfChange {
            id,
            kind,
            raft_id,
            context,
        };
        change.encode_to_vec()
    }

    pub(crate) fn decode(bytes: &[u8]) -> Result<(u64, Self), Error> {
        use prost::Message as _;

        let invalid =
            |error| Error::Storage(format!("invalid change of the managers' group: {error}"));
        let decode = || {
            let change = ConfChange::decode(bytes)?;
            let member = pb::RaftMember::decode(change.context.as_slice())?;
            Ok((change, member))
        };
        let (change, member) = decode().map_err(|error: prost::DecodeError| invalid(error))?;
        let decoded = match change.kind {
            ADD => Self::Add(member),
            REMOVE => Self::Remove(change.raft_id),
            _ => Self::Update(member),
        };
        Ok((change.id, decoded))
    }

    /// The change as the Raft core sees it, if the group's voters change.
    pub(crate) fn for_core(&self) -> Option<raftpb::ConfChange> {
        let (kind, node_id) = match self {
            Self::Add(member) => (ConfChangeType::AddNode, member.raft_id),
            Self::Remove(raft_id) => (ConfChangeType::RemoveNode, *raft_id),
            Self::Update(_) => return None,
        };
        let mut change = raftpb::ConfChange {
            node_id,
            ..Default::default()
        };
        change.set_change_type(kind);
        Some(change)
    }
}
