//! Reads and writes nodes.

use std::time::Duration;

use tokio::time::{sleep, timeout};
use zookeeper_client::{
    Acls, Client, CreateMode, Error as ZkError, MultiWriteError, SessionState, Stat,
};

use crate::{Error, Expected, Result};

pub const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);

/// How often a request looks whether its connection is still there.
const STATE_CHECK: Duration = Duration::from_millis(200);

/// Value of directories, by which they differ from keys.
pub const DIRECTORY: &[u8] = b"\0directory";

/// Writes a node that is (`found`) or is not there. If somebody was faster, the error is one that [`is_race`] knows.
pub async fn write(
    client: &Client,
    path: &str,
    value: &[u8],
    found: Option<Stat>,
    lease: Option<&Client>,
) -> Result<u64, ZkError> {
    let (mode, owner) = match lease {
        Some(lease) => (CreateMode::Ephemeral, lease.session_id().0),
        None => (CreateMode::Persistent, 0),
    };
    let client = lease.unwrap_or(client);
    let options = mode.with_acls(Acls::anyone_all());
    let stat = match found {
        None => {
            let create = || bounded(client, client.create(path, value, &options));
            let created = match create().await {
                Err(ZkError::NoNode) => {
                    create_parents(client, path).await?;
                    create().await
                }
                created => created,
            };
            created?.0
        }
        Some(stat) if stat.ephemeral_owner == owner => {
            bounded(client, client.set_data(path, value, Some(stat.version))).await?
        }
        // A node cannot change its owner.
        Some(stat) => {
            let mut writer = client.new_multi_writer();
            writer.add_delete(path, Some(stat.version))?;
            writer.add_create(path, value, &options)?;
            bounded(client, async {
                writer.commit().await.map_err(|error| match error {
                    MultiWriteError::RequestFailed { source } => source,
                    MultiWriteError::OperationFailed { source, .. } => source,
                })
            })
            .await?;
            // Some servers do not tell the new node's state.
            bounded(client, client.get_data(path)).await?.1
        }
    };
    Ok(stat.mzxid.cast_unsigned())
}

/// What is there, if it is as expected. Versions of nodes begin anew when a node is deleted, so an entry's version is
/// the number of the transaction that wrote it. Only between this check and the write, ZooKeeper itself has to notice a
/// change, and misses one that deletes the node and writes it again just as often as before.
pub async fn check(client: &Client, path: &str, expected: Expected) -> Result<Option<Stat>> {
    let found = match expected {
        Expected::Absent => None,
        _ => bounded(client, client.check_stat(path)).await?,
    };
    match (expected, &found) {
        (Expected::Version(version), Some(stat)) if stat.mzxid.cast_unsigned() == version => {}
        (Expected::Version(_), _) => return Err(Error::Conflict),
        _ => {}
    }
    Ok(found)
}

/// Waits for an answer as long as the client has a connection, or may have one again in a moment.
pub async fn bounded<T>(
    client: &Client,
    request: impl Future<Output = Result<T, ZkError>>,
) -> Result<T, ZkError> {
    let disconnected = async {
        let mut times = 0;
        while times < 3 {
            sleep(STATE_CHECK).await;
            let is_down = client.state() == SessionState::Disconnected;
            times = if is_down { times + 1 } else { 0 };
        }
    };
    tokio::select! {
        answer = timeout(REQUEST_TIMEOUT, request) => answer.unwrap_or(Err(ZkError::Timeout)),
        () = disconnected => Err(ZkError::ConnectionLoss),
    }
}

async fn create_parents(client: &Client, path: &str) -> Result<(), ZkError> {
    let options = CreateMode::Container.with_acls(Acls::anyone_all());
    for (end, _) in path.match_indices('/').skip(1) {
        match bounded(client, client.create(&path[..end], DIRECTORY, &options)).await {
            Ok(_) | Err(ZkError::NodeExists) => {}
            Err(error) => return Err(error),
        }
    }
    Ok(())
}

/// Whether a write failed because the node was written by somebody else, or its directory removed.
pub fn is_race(error: &ZkError) -> bool {
    matches!(
        error,
        ZkError::BadVersion | ZkError::NodeExists | ZkError::NoNode
    )
}

impl From<ZkError> for Error {
    fn from(error: ZkError) -> Self {
        match error {
            ZkError::NoHosts
            | ZkError::Timeout
            | ZkError::ConnectionLoss
            | ZkError::SessionExpired
            | ZkError::ClientClosed => Self::Unavailable(error.to_string()),
            error => Self::Refused(error.to_string()),
        }
    }
}
