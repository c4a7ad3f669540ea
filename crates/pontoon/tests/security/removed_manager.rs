//! Rights of a manager that was demoted or removed.

use crate::common::swarm::{node_id, swarm_join_as};
use crate::common::{Shell as _, TestLab, skip_on_docker, start_daemon, swarm_init, wait_until};

#[lab::test(full)]
fn removed_manager_is_refused_also_for_calls_that_it_forwards() {
    if skip_on_docker("a demoted manager of Docker keeps its rights until its certificate expires")
    {
        return;
    }
    let lab = TestLab::without_daemons(&[2]);
    let [h1, h2] = lab.hosts();
    start_daemon(&h1, &[]);
    start_daemon(&h2, &[]);
    swarm_init(&h1);
    swarm_join_as("manager", &h2, &h1);
    let (leader, removed) = (node_id(&h1), node_id(&h2));
    let cluster = h1.ok("docker info -f '{{.Swarm.Cluster.ID}}'");
    let dir = h2.dir().display().to_string();
    let root = h2.ok("docker info -f '{{.DockerRootDir}}'");
    // curl reads no PEM headers.
    h2.ok(&format!(
        "cd {root}/swarm/certificates && cp swarm-node.crt {dir}/old.crt && sed '/:/d; /^$/d' swarm-node.key > {dir}/old.key"
    ));
    let list_nodes = |headers: &str| {
        let curl = format!(
            "head -c5 /dev/zero | curl -sk --http2 -m 10 --cert {dir}/old.crt --key {dir}/old.key -o /dev/null -D - \
             --data-binary @- -H content-type:application/grpc -H te:trailers {headers} \
             https://{}:2377/docker.swarmkit.v1.Control/ListNodes | sed -n 's/^grpc-status: //p'",
            h1.addr
        );
        let mut status = String::new();
        // curl can miss an answer that comes before its request has ended.
        wait_until(20, "curl gets a gRPC status", || {
            status = h2.ok(&curl);
            !status.is_empty()
        });
        status
    };
    let forwarding = format!(
        "-H forwarded_cert:true -H forwarded_cert_cn:{leader} -H forwarded_cert_ou:swarm-manager -H forwarded_cert_org:{cluster}"
    );
    assert_eq!([list_nodes(""), list_nodes(&forwarding)], ["0", "0"]);

    h1.ok(&format!("docker node demote {removed}"));
    wait_until(20, "the node has left the managers", || {
        h1.ok(&format!(
            "docker node inspect -f '{{{{.ManagerStatus}}}}' {removed}"
        )) == "<nil>"
    });
    // 7 is PERMISSION_DENIED.
    wait_until(20, "the former certificate is refused", || {
        list_nodes("") == "7"
    });
    assert_eq!(list_nodes(&forwarding), "7");
    h1.ok(&format!("docker node rm -f {removed}"));
    assert_eq!([list_nodes(""), list_nodes(&forwarding)], ["7", "7"]);
    lab.without(&h2).assert_clean();
}
