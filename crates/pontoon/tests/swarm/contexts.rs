//! Which daemon `pontoon` asks, and which hosts its answer covers.

use crate::common::swarm::{swarm_init, swarm_join};
use crate::common::{Shell as _, TestLab, binary, skip_on_docker};

#[lab::test(quick)]
fn dockers_context_counts_only_without_a_host_and_a_local_daemon() {
    if skip_on_docker("these commands are Pontoon's") {
        return;
    }
    let lab = TestLab::new(&[2]);
    let [h1, h2] = lab.hosts();
    swarm_init(&h1);
    swarm_join(&h2, &h1);
    let laptop = lab.outside();
    let manager = format!("unix://{}", h1.socket().display());
    let worker = format!("unix://{}", h2.socket().display());
    let config = h1.dir().join("config").display().to_string();
    let env = format!("env -u DOCKER_HOST DOCKER_CONFIG={config}");
    laptop.ok(&format!(
        "{env} docker context create manager --docker host={manager} &&
         {env} docker context create worker --docker host={worker} && {env} docker context use manager"
    ));
    let line = |variables: &str, arguments: &str| {
        format!("{env} {variables} {} {arguments}", binary().display())
    };
    let list = "node ls --format json";
    let asked = |variables| laptop.json(&line(variables, list))[0]["Name"].clone();
    assert_eq!(asked(""), "h1");
    assert_eq!(asked("DOCKER_CONTEXT=worker"), "h2");
    assert_eq!(asked(&format!("DOCKER_HOST={worker}")), "h2");
    let refused = laptop.sh(&line("DOCKER_CONTEXT=typo", list));
    assert!(
        refused.stderr.contains("no context \"typo\""),
        "{refused:?}"
    );
    assert!(
        laptop
            .sh(&line("", list))
            .stderr
            .contains("context manager")
    );
    assert!(
        laptop
            .sh(&line("", "drift --hold 60"))
            .stderr
            .contains("docker.sock")
    );
    // This daemon does not listen at the usual place, but it is the one that is meant.
    assert!(h2.sh(&line("", list)).stderr.contains("docker.sock"));

    let nodes = laptop.json(&line("", list))[0]["Nodes"].clone();
    assert_eq!(nodes[1]["Address"], h2.addr.to_string());
    laptop.ok(&line("", "flows --all-hosts"));
    let refused = laptop.sh(&line("DOCKER_CONTEXT=worker", "flows --all-hosts"));
    assert!(refused.stderr.contains("only a manager"), "{refused:?}");
    lab.assert_clean();
}
