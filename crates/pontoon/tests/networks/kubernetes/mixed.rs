//! A cluster moves from the real flanneld to Pontoon and back. No package has that program, so `FLANNELD` names it.

use serde_json::json;

use super::cluster::{Cluster, Node, wait_for_pings};
use crate::common::background::PingMonitor;
use crate::common::{Shell as _, TestLab, wait_until};

pub fn flanneld() -> Option<String> {
    std::env::var("FLANNELD").ok()
}

pub fn start_flanneld(node: &mut Node, config: &serde_json::Value) {
    let _ = std::fs::remove_file(node.subnet_file());
    node.spawn(&flanneld().unwrap(), config);
}

#[test]
#[ignore = "make test-all PARTS=kubernetes"]
fn nodes_move_from_flanneld_and_back() {
    if flanneld().is_none() {
        return lab::skip("FLANNELD does not name flannel's program");
    }
    for backend in ["vxlan", "host-gw", "udp"] {
        let lab = TestLab::without_daemons(&[2]);
        let Some(cluster) = Cluster::start(&lab.outside()) else {
            return;
        };
        cluster.apply_manifest();
        cluster.add_nodes([1, 2].map(|n| json!({"metadata": {"name": format!("h{n}")}, "spec": {"podCIDR": format!("10.244.{n}.0/24")}})));
        let config = json!({"Network": "10.244.0.0/16", "Backend": {"Type": backend}});
        let mut nodes = lab.hosts::<2>().map(|host| Node::new(&host, &cluster));
        let start = |node: &mut Node, is_ours| {
            if is_ours {
                node.start(&config);
                return node.wait_until_ready();
            }
            node.stop();
            if backend == "udp" {
                node.host.sh("ip link delete flannel0; kill $(ss -Hulpn sport 8285 | grep -oP 'pid=\\K[0-9]+')");
            }
            start_flanneld(node, &config);
            wait_until(30, "flanneld has a subnet", || node.subnet_file().exists());
        };
        nodes.iter_mut().for_each(|node| start(node, false));
        // flannel's own plugin, if it is beside flanneld.
        let stock = flanneld().unwrap().trim_end_matches("/flanneld").to_owned();
        let has_stock = std::fs::exists(format!("{stock}/flannel")).unwrap();
        let pods = nodes.each_ref().map(|node| node.add_pod(&node.dir, "pod"));
        wait_for_pings(10, &pods);
        let writes = cluster.writes();
        // flanneld carries the packets of `udp` itself, and they stop with it.
        let pings = (backend != "udp")
            .then(|| PingMonitor::in_netns(&pods[0].host, &pods[0].netns, pods[1].addresses()[0]));
        let device = |node: &Node| {
            node.host
                .ok("ip -o link | grep -o '^[0-9]*: flannel[.]1' || true")
        };
        let before = device(&nodes[0]);
        for (index, is_ours) in [(0, true), (1, true), (0, false), (1, false)] {
            start(&mut nodes[index], is_ours);
            wait_for_pings(10, &pods);
            if index == 1 && is_ours {
                assert_eq!(
                    cluster.writes(),
                    writes,
                    "{backend}: the annotations are the same"
                );
            }
            if index == 0 && is_ours && has_stock {
                let node = &nodes[0];
                for (name, adds, deletes) in [("a", &stock, &node.dir), ("b", &node.dir, &stock)] {
                    let pod = node.add_pod(adds, name);
                    wait_until(5, "the pod reaches another node", || pod.reaches(&pods[1]));
                    assert_eq!(node.cni(deletes, "DEL", name, &pod.result).status, 0);
                    assert!(
                        !node
                            .host
                            .dir()
                            .join("addresses/cbr0")
                            .join(pod.addresses()[0])
                            .exists()
                    );
                }
            }
        }
        assert_eq!(device(&nodes[0]), before);
        assert_eq!(
            pings.map_or_default(PingMonitor::lost),
            [""; 0],
            "{backend}"
        );
        drop((nodes, cluster));
        lab.assert_clean();
    }
}
