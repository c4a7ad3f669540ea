//! Detects a user namespace, such as that of an unprivileged LXC container.

use std::sync::LazyLock;

/// Whether this process is in a user namespace. Root there cannot create devices, set `trusted.`
/// attributes, or use ids that the namespace does not map.
pub fn in_user_namespace() -> bool {
    static INSIDE: LazyLock<bool> = LazyLock::new(|| {
        let map = std::fs::read_to_string("/proc/self/uid_map");
        map.is_ok_and(|map| map.split_whitespace().ne(["0", "0", "4294967295"]))
    });
    *INSIDE
}
