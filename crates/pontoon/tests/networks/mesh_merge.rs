//! Two meshes that were set up apart, each with a network `app`, become one.

use crate::common::container::{inspect, run};
use crate::common::mesh::join_mesh;
use crate::common::swarm::network_names;
use crate::common::{Shell as _, TestLab, skip_on_docker, wait_until};

const IDS: &str =
    "{{range $name, $n := .NetworkSettings.Networks}}{{$name}}={{$n.NetworkID}} {{end}}";

#[lab::test(full)]
fn containers_stay_on_a_network_that_loses_its_name() {
    if skip_on_docker("Docker has no mesh") {
        return;
    }
    let password = "correct horse battery staple";
    let lab = TestLab::without_daemons(&[2]);
    let [h1, h2] = lab.hosts();
    let [older, own] = [(&h1, 1), (&h2, 2)].map(|(host, n)| {
        join_mesh(host, host, password);
        host.ok(&format!(
            "docker network create -d overlay --subnet 10.63.{n}.0/24 app"
        ))
    });
    run(&h2, "running", "--network app");
    h2.ok("docker create --name created --network app --stop-timeout 0 busybox sleep 3600");

    h2.stop_daemon().unwrap();
    join_mesh(&h2, &h1, password);
    let renamed = format!("app-{own:.8}");
    wait_until(30, "the newer network is renamed", || {
        network_names(&h2).contains(&renamed)
    });
    h2.ok("docker restart -t 0 running && docker start created");
    for container in ["running", "created"] {
        assert_eq!(inspect(&h2, container, IDS), format!("app={own}"));
    }
    run(&h2, "late", "--network app");
    assert_eq!(inspect(&h2, "late", IDS), format!("app={older}"));

    // A container can be on both, and leaves each by its present name.
    let refused = h2.sh("docker network connect app running").stderr;
    assert!(refused.contains(&renamed), "{refused}");
    h2.ok(&format!("docker network disconnect {renamed} running"));
    assert_eq!(inspect(&h2, "running", IDS), "");
    h2.ok(&format!("docker network connect {renamed} running"));
    h2.ok("docker network connect app running");
    h2.restart_daemon().unwrap();
    let both = format!("app={older} {renamed}={own}");
    assert_eq!(inspect(&h2, "running", IDS), both);
    h2.ok("docker network disconnect app running");
    assert_eq!(inspect(&h2, "running", IDS), format!("{renamed}={own}"));
    h2.ok("docker rm -f running created late");
    lab.assert_clean();
}
