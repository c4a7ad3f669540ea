/// Why the store refuses an operation. The texts are SwarmKit's where it has the same error.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Error {
    #[error("object already exists")]
    Exists,
    #[error("object not found")]
    NotFound,
    #[error("name conflicts with an existing object")]
    NameConflict,
    #[error("update out of sequence")]
    OutOfSequence,
    /// Only the leader can write. If it stopped leading during the transaction, the changes may be committed all the same.
    #[error("raft: failed to process the request: node lost leader status")]
    NotLeader,
    /// Fewer than half of the managers can be reached, or they are electing a leader.
    #[error("The swarm does not have a leader")]
    NoLeader,
    /// A manager leads as far as this one knows, but the request has not ended in time.
    #[error(
        "the swarm's leader did not answer in time: check the managers' load, their disks and the network between them"
    )]
    LeaderTimeout,
    /// The sender of a message is not a manager any more.
    #[error("raft: member was removed from the cluster")]
    Removed,
    /// The managers' members change one at a time.
    #[error("another change of the managers is not finished yet")]
    Busy,
    /// An external store does not take a value, mostly because of its size. Nothing was written.
    #[error("the swarm's external store refused the request: {0}")]
    Refused(String),
    #[error("{0}")]
    Storage(String),
}
