//! Join tokens that expire after some time or a number of uses.
//!
//! They are labels of the cluster, which Docker's managers keep, too: `pontoon.join-token.<id>` is `<role> <last second> <uses left>
//! <SHA-256 of the token>`. The token itself is only shown when it is made. Pontoon's managers accept it, Docker's do not.

use std::collections::BTreeMap;
use std::time::{Duration, SystemTime};

use sha2::{Digest as _, Sha256};
use swarm_wire::pb;

use super::token::{generate, hex, matches};
use super::{MANAGER, WORKER};
use crate::id::{base36, random};
use crate::labels::JOIN_TOKEN;

const ID_DIGITS: usize = 8;

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LimitedToken {
    pub id: String,
    pub role: pb::NodeRole,
    /// In seconds since 1970
    pub expires: u64,
    pub uses_left: u32,
    digest: String,
    /// The words that a later release has added.
    rest: String,
}

impl LimitedToken {
    /// Adds a token to the labels of the cluster with the root CA `root_pem`. Returns it, and the text with which nodes join.
    pub fn create(
        labels: &mut BTreeMap<String, String>,
        root_pem: &[u8],
        role: pb::NodeRole,
        lifetime: Duration,
        uses: u32,
    ) -> (Self, String) {
        for expired in Self::list(labels).iter().filter(|token| !token.is_valid()) {
            labels.remove(&expired.label());
        }
        let text = generate(root_pem);
        let token = Self {
            id: base36(&random::<5>(), ID_DIGITS),
            role,
            expires: now().saturating_add(lifetime.as_secs()),
            uses_left: uses,
            digest: digest(&text),
            rest: String::new(),
        };
        labels.insert(token.label(), token.value());
        (token, text)
    }

    /// Returns all tokens, the expired ones included.
    pub fn list(labels: &BTreeMap<String, String>) -> Vec<Self> {
        let tokens = labels.iter().filter_map(|(label, value)| {
            let mut words = value.splitn(5, ' ');
            Some(Self {
                id: label.strip_prefix(JOIN_TOKEN)?.to_owned(),
                role: match words.next()? {
                    MANAGER => pb::NodeRole::Manager,
                    WORKER => pb::NodeRole::Worker,
                    _ => return None,
                },
                expires: words.next()?.parse().ok()?,
                uses_left: words.next()?.parse().ok()?,
                digest: words.next()?.to_owned(),
                rest: words.next().map_or_default(|rest| format!(" {rest}")),
            })
        });
        tokens.collect()
    }

    /// Removes a token from the labels. Returns whether there was one with this id.
    pub fn remove(labels: &mut BTreeMap<String, String>, id: &str) -> bool {
        labels.remove(&format!("{JOIN_TOKEN}{id}")).is_some()
    }

    /// Removes all tokens from the labels.
    pub(crate) fn clear(labels: &mut BTreeMap<String, String>) {
        labels.retain(|label, _| !label.starts_with(JOIN_TOKEN));
    }

    /// Returns the valid token with this text.
    pub(crate) fn find(labels: &BTreeMap<String, String>, text: &str) -> Option<Self> {
        let digest = digest(text);
        let mut tokens = Self::list(labels).into_iter();
        tokens.find(|token| matches(&token.digest, &digest) && token.is_valid())
    }

    /// Counts a node that joins with the token. `None` if it is no longer valid.
    pub(crate) fn redeem(labels: &mut BTreeMap<String, String>, text: &str) -> Option<()> {
        let mut token = Self::find(labels, text)?;
        token.uses_left -= 1;
        match token.uses_left {
            0 => labels.remove(&token.label()),
            _ => labels.insert(token.label(), token.value()),
        };
        Some(())
    }

    pub fn is_valid(&self) -> bool {
        self.uses_left > 0 && now() <= self.expires
    }

    fn label(&self) -> String {
        format!("{JOIN_TOKEN}{}", self.id)
    }

    fn value(&self) -> String {
        let role = match self.role {
            pb::NodeRole::Manager => MANAGER,
            pb::NodeRole::Worker => WORKER,
        };
        format!(
            "{role} {} {} {}{}",
            self.expires, self.uses_left, self.digest, self.rest
        )
    }
}

/// The secret in a token is random and long, so that the digest says nothing about it.
fn digest(text: &str) -> String {
    hex(&Sha256::digest(text))
}

fn now() -> u64 {
    let since = SystemTime::now().duration_since(SystemTime::UNIX_EPOCH);
    since.unwrap_or_default().as_secs()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn token_ends_after_its_uses_and_its_time() {
        let mut labels = BTreeMap::from([("other".to_owned(), "label".to_owned())]);
        let mut create = |seconds, uses| {
            let (role, time) = (pb::NodeRole::Manager, Duration::from_secs(seconds));
            let made = LimitedToken::create(&mut labels, b"root", role, time, uses);
            (made, labels.clone())
        };
        let ((token, text), mut labels) = create(60, 2);
        assert_eq!(LimitedToken::list(&labels), std::slice::from_ref(&token));
        assert!(!format!("{labels:?}").contains(text.rsplit('-').next().unwrap()));
        assert_eq!(LimitedToken::find(&labels, "SWMTKN-1-a-b"), None);
        assert_eq!(LimitedToken::find(&labels, &text), Some(token));
        assert!(LimitedToken::redeem(&mut labels, &text).is_some());
        assert!(LimitedToken::redeem(&mut labels, &text).is_some());
        assert!(LimitedToken::redeem(&mut labels, &text).is_none());
        assert_eq!(labels.len(), 1);

        let (token, text) = LimitedToken::create(
            &mut labels,
            b"root",
            pb::NodeRole::Worker,
            Duration::ZERO,
            1,
        );
        let expired = LimitedToken {
            expires: token.expires - 1,
            ..token
        };
        labels.insert(expired.label(), expired.value());
        assert_eq!(LimitedToken::find(&labels, &text), None);
        assert!(LimitedToken::remove(&mut labels, &expired.id));
        labels.insert(format!("{JOIN_TOKEN}x"), "nonsense".into());
        assert!(LimitedToken::list(&labels).is_empty());
        LimitedToken::clear(&mut labels);
        assert_eq!(labels.into_keys().collect::<Vec<_>>(), ["other"]);
    }
}
