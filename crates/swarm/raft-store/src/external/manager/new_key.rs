//! The leader replaces the managers' shared key.

use raft::eraftpb::EntryType;

use super::Manager;
use crate::error::Error;
use crate::key::Key;
use crate::runner::Reply;

impl Manager {
    /// Encrypts with this key from now on, and writes a snapshot. Answers when all before the last snapshot is deleted.
    pub(super) async fn write_with_key(&mut self, key: &Key, reply: Reply) {
        let started = async {
            if self.office.is_none() {
                return Err(Error::NotLeader);
            }
            self.log.keys.switch(key)?;
            // Tells the other managers, and gives the snapshot a number of its own.
            self.write(EntryType::EntryNormal, Vec::new()).await
        };
        if let Err(error) = started.await {
            return self.answer(reply, Err(error));
        }
        let (log, before) = (self.log.clone(), self.snapshot.take());
        let applied = log.applied.lock().clone();
        self.snapshot = Some(tokio::spawn(async move {
            if let Some(before) = before {
                let _ = before.await;
            }
            let _ = reply.send(log.write_snapshot(applied, 0).await);
        }));
    }
}
