//! Encryption keys for gossip and for encrypted networks (`networking:ipsec`): three for each.
//!
//! Nodes encrypt with the second oldest key and accept all three. A rotation replaces the oldest one, so a key is known to every node
//! before it is used. After three rotations, all keys are new.

use std::collections::BTreeMap;

use swarm_wire::pb;

use crate::id::random;
use crate::labels::REVOKED_KEYS;

const GOSSIP: &str = "networking:gossip";
const IPSEC: &str = "networking:ipsec";
const KEYS_PER_SUBSYSTEM: usize = 3;

/// Adds a new cluster's first keys. Their Lamport clock starts at a random 16-bit number and goes up by one for each key.
pub(crate) fn add_first(cluster: &mut pb::Cluster) {
    cluster.encryption_key_lamport_clock = u16::from_be_bytes(random()).into();
    for subsystem in [GOSSIP, IPSEC] {
        for _ in 0..KEYS_PER_SUBSYSTEM {
            add(cluster, subsystem);
        }
    }
}

/// Makes the leader replace all present keys soon.
pub fn revoke_all(cluster: &mut pb::Cluster) {
    let newest = cluster.encryption_key_lamport_clock;
    REVOKED_KEYS.set(cluster, &newest);
}

/// Whether nodes still have keys that were revoked.
pub fn has_revoked(cluster: &pb::Cluster) -> bool {
    let revoked = REVOKED_KEYS.get(cluster);
    let mut keys = cluster.network_bootstrap_keys.iter();
    revoked.is_some_and(|newest| keys.any(|key| key.lamport_time <= newest))
}

/// Adds a key to each subsystem, and drops the oldest one if there are too many then.
pub(crate) fn rotate(cluster: &mut pb::Cluster) {
    let mut by_subsystem: BTreeMap<String, Vec<pb::EncryptionKey>> = BTreeMap::new();
    for key in cluster.network_bootstrap_keys.drain(..) {
        by_subsystem
            .entry(key.subsystem.clone())
            .or_default()
            .push(key);
    }
    for (subsystem, mut keys) in by_subsystem {
        keys.sort_by_key(|key| key.lamport_time);
        let surplus = (keys.len() + 1).saturating_sub(KEYS_PER_SUBSYSTEM);
        cluster
            .network_bootstrap_keys
            .extend(keys.into_iter().skip(surplus));
        add(cluster, &subsystem);
    }
    if !has_revoked(cluster) {
        REVOKED_KEYS.remove(cluster);
    }
}

fn add(cluster: &mut pb::Cluster, subsystem: &str) {
    cluster.encryption_key_lamport_clock += 1;
    cluster.network_bootstrap_keys.push(pb::EncryptionKey {
        subsystem: subsystem.to_owned(),
        algorithm: pb::encryption_key::Algorithm::Aes128Gcm.into(),
        key: random::<16>().to_vec(),
        lamport_time: cluster.encryption_key_lamport_clock,
    });
}

#[cfg(test)]
mod tests {
    use super::*;

    fn times(cluster: &pb::Cluster, subsystem: &str) -> Vec<u64> {
        let keys = cluster.network_bootstrap_keys.iter();
        keys.filter(|key| key.subsystem == subsystem)
            .map(|key| key.lamport_time)
            .collect()
    }

    #[test]
    fn three_keys_each_on_one_clock_and_the_oldest_is_replaced() {
        let mut cluster = pb::Cluster::default();
        add_first(&mut cluster);
        let skew = cluster.encryption_key_lamport_clock - 6;
        assert!(skew <= 0xffff);
        assert_eq!(times(&cluster, GOSSIP), [skew + 1, skew + 2, skew + 3]);
        assert_eq!(times(&cluster, IPSEC), [skew + 4, skew + 5, skew + 6]);
        rotate(&mut cluster);
        assert_eq!(times(&cluster, GOSSIP), [skew + 2, skew + 3, skew + 7]);
        assert_eq!(times(&cluster, IPSEC), [skew + 5, skew + 6, skew + 8]);
        assert_eq!(cluster.encryption_key_lamport_clock, skew + 8);
        assert!(
            cluster
                .network_bootstrap_keys
                .iter()
                .all(|key| key.key.len() == 16)
        );
    }

    #[test]
    fn three_rotations_replace_all_revoked_keys() {
        let mut cluster = pb::Cluster::default();
        add_first(&mut cluster);
        assert!(!has_revoked(&cluster));
        revoke_all(&mut cluster);
        let old = cluster.network_bootstrap_keys.clone();
        for _ in 0..3 {
            assert!(has_revoked(&cluster));
            rotate(&mut cluster);
        }
        assert!(!has_revoked(&cluster) && !REVOKED_KEYS.is_set(&cluster));
        assert!(
            cluster
                .network_bootstrap_keys
                .iter()
                .all(|key| !old.contains(key))
        );
    }
}
