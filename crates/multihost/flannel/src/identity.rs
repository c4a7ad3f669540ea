//! The names that tell a host's networks apart.

use sha2::{Digest as _, Sha256};

/// Marks the links and nftables tables of a host's first network.
pub const MARK: &str = "subnet-lease";
/// Ends the `subnet.env` of each further network.
pub const FURTHER: &str = "PONTOON_FURTHER_NETWORK=true\n";

#[derive(Clone)]
pub struct Identity {
    /// The mark if this is not the first network. In either case, the caller locks this name, so
    /// that no other agent runs the same network.
    pub further_mark: String,
    /// The name in `--networks`, or empty. A network with a name is never the first.
    pub name: String,
    /// Whether the prefix or the path of `subnet.env` is flanneld's default.
    pub is_default: bool,
    pub flanneld_runs: bool,
}

impl Identity {
    /// `prefix` is that of the keys or annotations.
    pub fn new(prefix: &str, name: &str) -> Self {
        let hash = Sha256::digest(format!("{prefix}/{name}"));
        Self {
            further_mark: format!("subnet-{}", hex::encode(&hash[..4])),
            name: name.into(),
            is_default: true,
            flanneld_runs: false,
        }
    }
}
