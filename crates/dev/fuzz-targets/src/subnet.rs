//! Fuzz target for the `flannel` crate. No content of the store may cause a panic, or rows that the kernel cannot have.

use flannel::fuzzing;
use netstate::Row;

/// The first line is the network configuration. Each other line is a lease: its name, a space, and its value.
/// Or it is an event of a Kubernetes node.
pub fn leases(data: &[u8]) {
    let text = String::from_utf8_lossy(data);
    let mut lines = text.lines();
    let config = lines.next().unwrap_or_default();
    let lines: Vec<&str> = lines.collect();
    let leases: Vec<_> = lines
        .iter()
        .filter_map(|line| line.split_once(' '))
        .collect();
    let Some((own, rows)) = fuzzing::join(config, &leases, &lines) else {
        return;
    };
    for subnet in own {
        assert_eq!(subnet, subnet.trunc());
    }
    for row in rows {
        match row {
            Row::Route(route) => assert_eq!(route.dst, route.dst.trunc()),
            Row::Link(link) => assert!((1..=15).contains(&link.name.len())),
            _ => {}
        }
    }
}
