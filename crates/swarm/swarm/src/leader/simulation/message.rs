//! What managers, agents and the client send each other.

use swarm_wire::pb;
use swarm_wire::pb::update_task_status_request::TaskStatusUpdate;

#[derive(Debug)]
pub enum Message {
    Raft(raft_store::Message),
    /// A call of an agent, with its number.
    Call(u64, Call),
    /// The answer to that call. An error ends the session.
    Answer(u64, Result<String, String>),
    /// A message of the assignments stream that the call with this number has opened.
    Assignments(u64, pb::AssignmentsMessage),
    Request(Request),
    Reply(Reply),
}

/// A call with the session's id.
#[derive(Clone, Debug)]
pub enum Call {
    Session(String),
    Heartbeat(String),
    Report(String, Vec<TaskStatusUpdate>),
    Assignments(String),
}

/// Sets what a service has to be.
#[derive(Clone, Debug)]
pub struct Operation {
    pub service: usize,
    /// Operations of one service have rising numbers.
    pub number: u64,
    /// `None` removes the service.
    pub spec: Option<Box<pb::ServiceSpec>>,
}

#[derive(Debug)]
pub enum Request {
    Change(Operation),
    /// Asks for the number of a service's last operation. The second number tells reads apart.
    Read(usize, u64),
}

#[derive(Debug)]
pub enum Reply {
    Changed(usize, u64),
    Read(usize, u64, u64),
}
