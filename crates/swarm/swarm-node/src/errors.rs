//! Errors of the swarm as errors of the Engine API, and the texts with which Docker refuses a request on the wrong kind of node.

use engine_types::{Error, ErrorKind};
use swarm::manager;
use tonic::{Code, Status};

/// Keeps the text that Docker shows: `rpc error: code = NotFound desc = …`.
pub fn from_status(status: Status) -> Error {
    let kind = match status.code() {
        Code::InvalidArgument | Code::FailedPrecondition | Code::OutOfRange => {
            ErrorKind::InvalidParameter
        }
        Code::NotFound => ErrorKind::NotFound,
        Code::AlreadyExists => ErrorKind::Conflict,
        Code::PermissionDenied => ErrorKind::Forbidden,
        Code::Unauthenticated => ErrorKind::Unauthorized,
        Code::Unavailable => ErrorKind::Unavailable,
        Code::Unimplemented => ErrorKind::NotImplemented,
        _ => ErrorKind::System,
    };
    Error::new(
        kind,
        format!(
            "rpc error: code = {:?} desc = {}",
            status.code(),
            status.message()
        ),
    )
}

pub fn from_ca(error: swarm::ca::Error) -> Error {
    use swarm::ca::Error as Ca;
    match error {
        Ca::Rpc(status) => from_status(status),
        Ca::InvalidToken | Ca::InvalidUnlockKey => Error::invalid(error),
        Ca::Locked => Error::unavailable(error),
        other => Error::system(other),
    }
}

pub fn from_manager(error: manager::Error) -> Error {
    match error {
        manager::Error::Listen { addr, source } => {
            let reason = match source.kind() {
                std::io::ErrorKind::AddrInUse => "address already in use".to_owned(),
                std::io::ErrorKind::AddrNotAvailable => {
                    "cannot assign requested address".to_owned()
                }
                _ => source.to_string(),
            };
            Error::system(format!(
                "manager stopped: failed to listen on remote API address: listen tcp {addr}: bind: {reason}"
            ))
        }
        manager::Error::Ca(e) => from_ca(e),
        other => Error::system(other),
    }
}

pub fn already_in_swarm() -> Error {
    Error::unavailable(
        "This node is already part of a swarm. Use \"docker swarm leave\" to leave this swarm and join another one.",
    )
}

pub fn membership_not_resumed() -> Error {
    Error::unavailable(
        "This node's membership in a swarm could not be resumed; `docker info` shows why. Use `--force` to delete it and leave the swarm.",
    )
}

pub fn wrong_unlock_key() -> Error {
    Error::new(
        ErrorKind::Unauthorized,
        "swarm could not be unlocked: invalid key provided",
    )
}

pub fn must_unlock_to_leave() -> Error {
    Error::unavailable(
        "Swarm is encrypted and locked. Please unlock it first or use `--force` to ignore this message.",
    )
}

pub fn not_in_swarm() -> Error {
    Error::unavailable("This node is not part of a swarm")
}

pub fn no_swarm_to_manage() -> Error {
    Error::unavailable(
        "This node is not a swarm manager. Use \"docker swarm init\" or \"docker swarm join\" to connect this node to swarm and try again.",
    )
}

pub fn not_manager() -> Error {
    Error::unavailable(
        "This node is not a swarm manager. Worker nodes can't be used to view or modify cluster state. Please run this command on a manager node or promote the current node to a manager.",
    )
}

pub fn manager_must_force_leave() -> Error {
    Error::unavailable(
        "You are attempting to leave the swarm on a node that is participating as a manager. Removing the last manager erases all current state of the swarm. Use `--force` to ignore this message. ",
    )
}

pub fn join_timeout() -> Error {
    Error::unavailable(
        "Timeout was reached before node joined. The attempt to join the swarm will continue in the background. Use the \"docker info\" command to see the current swarm status of your node.",
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn grpc_status_has_dockers_text() {
        let error = from_status(Status::already_exists("service web already exists"));
        assert_eq!(error.kind, ErrorKind::Conflict);
        assert_eq!(
            error.message,
            "rpc error: code = AlreadyExists desc = service web already exists"
        );
    }
}
