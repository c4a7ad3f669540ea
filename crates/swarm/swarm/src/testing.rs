//! What several tests need.

use std::path::Path;

use raft_store::{Key, Start, Store};

/// Opens the store of a swarm's only manager, or creates it.
pub async fn open_store(dir: &Path) -> Store {
    let start = match dir.join("store.redb").exists() {
        true => Start::Again,
        false => Start::First {
            node_id: "n1".into(),
            addr: "192.0.2.1:2377".into(),
        },
    };
    let opened = Store::open(dir.into(), Key::new([7; 32]), start).await;
    opened.unwrap().0
}
