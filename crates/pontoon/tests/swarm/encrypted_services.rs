//! Services on encrypted networks work as on others.

use super::encryption_failures::{capture, packets};
use crate::common::container::{can_ping, run};
use crate::common::http_service::{CLIENT_ADDRESS_SERVER, send_requests};
use crate::common::swarm::{
    CREATE_SERVICE, remove_ingress_network, remove_network, wait_for_replicas,
};
use crate::common::{Shell as _, TestLab, skip_on_docker, wait_until};

#[lab::test(full, other_paths)]
fn services_and_the_routing_mesh_work_on_encrypted_networks() {
    if skip_on_docker("it tests Pontoon's tunnel process") {
        return;
    }
    let lab = TestLab::swarm(&[2]);
    let [h1, h2] = lab.hosts();
    // The network is in the clear first. Then another one has its name.
    h1.ok("docker network create -d overlay --attachable app");
    run(&h1, "c1", "--network app");
    run(&h2, "c2", "--network app");
    wait_until(10, "c1 reaches c2 in the clear", || {
        can_ping(&h1, "c1", "c2")
    });
    h1.ok("docker rm -f c1");
    h2.ok("docker rm -f c2");
    remove_network(10, &h1, "app");
    remove_ingress_network(10, &h1, "ingress");
    // Nodes probe each other through the ingress network as long as they have it.
    for host in [&h1, &h2] {
        wait_until(20, "the node has left the ingress network", || {
            host.ok("docker network ls -q -f name=ingress").is_empty()
        });
    }

    let underlay = capture(&h2, "", "-i eth0 udp port 4789");
    h1.ok("docker network create -d overlay --opt encrypted --attachable app");
    h1.ok("docker network create -d overlay --opt encrypted --ingress ingress");
    h1.ok(&format!(
        "{CREATE_SERVICE} --name web --network app -p 8080:80 --replicas 2 {CLIENT_ADDRESS_SERVER}"
    ));
    run(&h1, "c1", "--network app");
    run(&h2, "c2", "--network app");
    wait_for_replicas(30, &h1, "web", "2/2");
    let outside = lab.outside();
    for (host, container) in [(&h1, "c1"), (&h2, "c2")] {
        wait_until(10, "the service's address leads to both tasks", || {
            send_requests(host, &format!("docker exec {container}"), "web", 80, 10)
                .servers
                .len()
                == 2
        });
        let own = host.addr.to_string();
        wait_until(10, "the published port leads to both tasks", || {
            let answers = send_requests(&outside, "", &own, 8080, 10);
            answers.servers.len() == 2 && answers.clients == [outside.addr.to_string()].into()
        });
    }
    assert_eq!(packets(&underlay), Vec::<String>::new());
    h1.ok("docker service rm web && docker rm -f c1");
    h2.ok("docker rm -f c2");
    lab.assert_clean();
}
