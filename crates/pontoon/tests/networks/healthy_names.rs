//! The network option `pontoon.prefer-healthy`.

use std::collections::BTreeSet;

use crate::common::container::{address, resolve, run};
use crate::common::mesh::mesh;
use crate::common::{Shell as _, eventually_eq, skip_on_docker, wait_until};

#[lab::test(full)]
fn an_alias_leaves_out_unhealthy_containers_unless_all_are() {
    if skip_on_docker("Docker has no mesh") {
        return;
    }
    let lab = mesh(&[2]);
    let [h1, h2] = lab.hosts();
    let create = "docker network create -d overlay";
    let refused = h1.sh(&format!("{create} -o pontoon.prefer-healthy=yes picky"));
    assert!(refused.stderr.contains("pontoon.prefer-healthy"));
    h1.ok(&format!(
        "{create} plain && {create} -o pontoon.prefer-healthy=true picky"
    ));
    wait_until(20, "h2 knows the networks", || {
        h2.sh("docker network inspect plain picky").status == 0
    });
    let options = "--network name=picky,alias=web --network name=plain,alias=web \
        --health-cmd 'test -e /ready' --health-interval 200ms --health-retries 1 --health-start-period 1h --health-start-interval 200ms";
    let servers = [(&h1, "one"), (&h2, "two")];
    for (host, name) in servers {
        run(host, name, options);
    }
    run(&h1, "client", "--network picky --network plain");
    let expect = |name: &str, network: &str, chosen: &[usize]| {
        let addresses = chosen
            .iter()
            .map(|at| address(servers[*at].0, servers[*at].1, network));
        let name = format!("{name}.{network}");
        eventually_eq(20, BTreeSet::from_iter(addresses), || {
            resolve(&h1, "client", &name)
        });
    };
    expect("web", "picky", &[0, 1]);
    h2.ok("docker exec two touch /ready");
    expect("web", "picky", &[1]);
    expect("one", "picky", &[0]);
    expect("web", "plain", &[0, 1]);
    h1.ok("docker exec one touch /ready");
    h2.ok("docker exec two rm /ready");
    expect("web", "picky", &[0]);
    h2.ok("docker rm -f two");
    lab.assert_clean();
}
