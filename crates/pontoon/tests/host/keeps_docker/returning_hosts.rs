//! Hosts that come back with an outdated database.

use super::{answer, assert_clean, assert_refused, lab, mesh, server};
use crate::common::{Shell as _, eventually_eq, wait_until};
use crate::machine::Machine;

const IDENTITY: &str = "/var/lib/pontoon-mesh/mesh/mesh.json";

fn reboot(machine: &mut Machine) {
    machine.reboot();
    machine.use_socket("/run/docker.sock");
}

#[lab::test(full, busy)]
fn a_removed_restored_or_cloned_host_stays_out_until_it_is_added() {
    let Some(lab) = lab(2) else { return };
    let [h1, h2] = lab.hosts();
    let [m1, mut m2] = mesh([&h1, &h2]);
    h1.ok(&server("app", "--network net"));
    h2.ok(&server("db", "--network net --restart always"));
    let is_in = || eventually_eq(60, "db".to_owned(), || answer(&h1, "app", "db 80"));
    let has_name = || {
        h1.sh("docker exec app nslookup -type=a db 127.0.0.11")
            .status
            == 0
    };
    let is_out = |m2: &Machine, reason: &str| {
        wait_until(60, "the doctor says why the host is out", || {
            m2.sh("pontoon doctor").stdout.contains(reason)
        });
        assert_refused(m2, "docker run --rm --network net busybox true", reason);
        assert_eq!(answer(&h1, "app", "db 80"), "");
    };
    let add = || {
        let add = format!("pontoon mesh add localhost {}", h2.addr);
        assert_refused(&m1, &add, "outdated data: db.");
        let said = m1.ok(&format!("{add} --readmit 2>&1"));
        assert!(said.contains("that they have: db\n"), "{said}");
        is_in();
        // A former id that the mesh still lists would hold up the audit.
        if let Some((_, hint)) = said.split_once("run: ") {
            wait_until(60, "the former id is removed", || {
                m1.sh(hint.lines().next().unwrap()).status == 0
            });
        }
    };
    is_in();

    // Its container goes on running.
    m2.ok("systemctl stop pontoon-mesh.socket pontoon-mesh");
    wait_until(60, "h2 is removed", || {
        m1.sh("pontoon mesh rm h2").status == 0
    });
    assert!(!has_name());
    m2.ok("systemctl start pontoon-mesh");
    is_out(&m2, "it has been removed");
    add();

    m2.ok(&format!("cp {IDENTITY} /snapshot"));
    reboot(&mut m2);
    is_in();
    m2.ok(&format!(
        "systemctl stop docker.socket docker pontoon-mesh.socket pontoon-mesh && cp /snapshot {IDENTITY}"
    ));
    for _ in 0..2 {
        reboot(&mut m2);
        is_out(&m2, "restored from a snapshot");
    }
    add();

    // The original is off, and the clone has got a machine id of its own.
    m2.ok("tr -d - </proc/sys/kernel/random/uuid >/etc/machine-id");
    reboot(&mut m2);
    is_out(&m2, "whose machine wrote its data");
    assert!(!has_name());
    add();
    assert_clean(lab, &[&m1, &m2]);
}
