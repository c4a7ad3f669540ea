//! Tells whether this host's data was written on another machine. Nothing else gives away the clone of a host that is off.

use std::collections::BTreeSet;
use std::fs::read_to_string;
use std::path::Path;

use serde::{Deserialize, Serialize};

#[derive(Clone, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Machine {
    /// systemd's machine id.
    system: Option<String>,
    /// systemd could not store that id, so the next boot may have another.
    is_transient: bool,
    /// The digits of the firmware's UUID. They are sorted, because versions of SMBIOS differ in byte order.
    firmware: Option<String>,
    /// The MAC addresses of the network cards.
    cards: BTreeSet<String>,
}

impl Machine {
    /// Describes the machine whose files are below `root`.
    pub fn read(root: &Path) -> Self {
        let id = |path: &str| {
            let text = read_to_string(root.join(path)).ok()?.to_lowercase();
            let id = text.trim().replace('-', "");
            (id.len() == 32).then_some(id)
        };
        let sorted = |id: String| {
            let mut digits = Vec::from_iter(id.chars());
            digits.sort_unstable();
            String::from_iter(digits)
        };
        let links = root.join("sys/class/net").read_dir().into_iter().flatten();
        let cards = links
            .filter_map(|link| Some(link.ok()?.path()))
            .filter(|link| link.join("device").exists())
            .filter_map(|card| Some(read_to_string(card.join("address")).ok()?.trim().into()));
        let mounts = disk::mounts(root.join("proc/self")).unwrap_or_default();
        Self {
            // In a container without systemd, the file comes with the image.
            system: id("etc/machine-id").filter(|_| root.join("run/systemd/system").exists()),
            is_transient: mounts
                .iter()
                .any(|mount| mount.point == Path::new("/etc/machine-id")),
            firmware: id("sys/class/dmi/id/product_uuid").map(sorted),
            cards: cards.collect(),
        }
    }

    /// What is unknown on either side is no difference.
    pub fn is_other_than(&self, former: &Self) -> bool {
        let differ = |a: &Option<String>, b: &Option<String>| a.is_some() && b.is_some() && a != b;
        // Some clouds change the UUID when a server is stopped, and a new address may come with a new card.
        let has_other_hardware = differ(&self.firmware, &former.firmware)
            && !self.cards.is_empty()
            && !former.cards.is_empty()
            && self.cards.is_disjoint(&former.cards);
        has_other_hardware || (!former.is_transient && differ(&self.system, &former.system))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SYSTEM: (&str, &str) = ("etc/machine-id", "ffffffffffffffffffffffffffffffff\n");
    const UUID: &str = "sys/class/dmi/id/product_uuid";
    const FIRMWARE: (&str, &str) = (UUID, "99999999-0000-0000-0000-000000000000\n");
    const CARD: (&str, &str) = ("sys/class/net/eth0/address", "02:00:00:00:00:02\n");

    fn machine(changes: &[(&str, &str)]) -> Machine {
        let root = tempfile::tempdir().unwrap();
        let files = [
            ("run/systemd/system/unit", ""),
            (SYSTEM.0, "0123456789abcdef0123456789abcdef\n"),
            (UUID, "1234abcd-0000-0000-0000-000000000000\n"),
            ("sys/class/net/eth0/device", ""),
            (CARD.0, "02:00:00:00:00:01\n"),
            ("sys/class/net/lo/address", "00:00:00:00:00:00\n"),
        ];
        for (path, text) in files.iter().chain(changes) {
            let path = root.path().join(path);
            std::fs::create_dir_all(path.parent().unwrap()).unwrap();
            std::fs::write(path, text).unwrap();
        }
        Machine::read(root.path())
    }

    #[test]
    fn only_another_system_or_wholly_other_hardware_is_another_machine() {
        let is_other = |changes: &[_]| machine(changes).is_other_than(&machine(&[]));
        assert!(is_other(&[SYSTEM]) && is_other(&[FIRMWARE, CARD]));
        assert!(!is_other(&[]) && !is_other(&[FIRMWARE]) && !is_other(&[CARD]));
        assert!(!is_other(&[
            (UUID, "CDAB3412-0000-0000-0000-000000000000"),
            CARD
        ]));
        assert!(!is_other(&[
            (SYSTEM.0, "uninitialized\n"),
            (UUID, ""),
            CARD
        ]));

        let mount = (
            "proc/self/mountinfo",
            "9 1 0:5 /machine-id /etc/machine-id ro - tmpfs tmpfs ro",
        );
        assert!(!machine(&[SYSTEM, mount]).is_other_than(&machine(&[mount])));
        assert!(!machine(&[]).is_other_than(&Machine::default()));
    }
}
