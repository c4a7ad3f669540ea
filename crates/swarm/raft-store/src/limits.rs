//! The sizes of what the managers store and send to each other, in bytes.

/// gRPC's default limit for a message, which the servers of Docker's managers have.
pub const MAX_MESSAGE: usize = 4 << 20;
/// The data in one message of a snapshot.
pub(crate) const MAX_PART: usize = 4_000_000;
/// SwarmKit's limit for one entry of the log. A single object that is larger gets an entry of its own.
pub const MAX_ENTRY: usize = 3 << 19;
/// The same in an external store: Consul takes 512 KiB.
pub const MAX_EXTERNAL_ENTRY: usize = 400 << 10;

const _: () = assert!(MAX_EXTERNAL_ENTRY < MAX_ENTRY);
const _: () = assert!(2 * MAX_ENTRY < MAX_PART && MAX_PART < MAX_MESSAGE);
