//! Hosts of the last release get this program and its units.

use super::{address, answer, assert_clean, assert_refused, boot, lab, pings, server};
use crate::common::last_release;
use crate::common::{Shell as _, eventually_eq};

#[test]
#[ignore = "`make test-all PARTS=upgrade` runs it"]
fn hosts_are_upgraded_one_by_one_and_a_failed_upgrade_is_undone() {
    let Some(lab) = lab(2) else { return };
    let [h1, h2] = lab.hosts();
    let [m1, m2] = boot([&h1, &h2]);
    std::fs::copy(last_release::program(), m1.root().join("old")).unwrap();
    m1.ok(&format!(
        "/old mesh add {} {} && /old network create net",
        h1.addr, h2.addr
    ));
    h1.ok(&server("app", "--network net"));
    h2.ok(&server("db", "--network net"));
    let monitor = pings(&m1, "app", &address(&h2, "db"));
    let upgrade = |host: &str| format!("/usr/sbin/pontoon mesh upgrade {host}");
    let works = || {
        for host in [&h1, &h2] {
            let both = "docker run --rm --network net busybox sh -c 'nc app 80; nc db 80'";
            assert_eq!(host.ok(both), "app\ndb");
        }
    };

    // Only the old program passes this check.
    m1.ok("cd /etc/systemd/system && mkdir pontoon-mesh.service.d && \
         printf '[Service]\\nExecStartPre=cmp /old /usr/local/bin/pontoon\\n' >pontoon-mesh.service.d/old.conf");
    assert_refused(&m1, &upgrade("localhost"), "The previous binary runs again");
    works();
    m1.ok("rm -r /etc/systemd/system/pontoon-mesh.service.d");

    for host in ["localhost", &h2.addr.to_string()] {
        m1.ok(&upgrade(host));
        works();
    }
    assert_eq!(monitor.lost(), Vec::<String>::new());
    m2.ok("systemctl stop pontoon-mesh.socket pontoon-mesh");
    assert_refused(&m2, "docker restart db", "pontoon-mesh is not running");
    m2.ok("systemctl start pontoon-mesh && docker start db");
    eventually_eq(20, "db".to_owned(), || answer(&h1, "app", "db 80"));
    assert_clean(lab, &[&m1, &m2]);
}
