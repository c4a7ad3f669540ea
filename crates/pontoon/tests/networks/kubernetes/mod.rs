//! `pontoon subnet --kube-subnet-mgr` and the CNI plugin, against a real API server.

mod cluster;
mod kubelet;
mod mixed;
mod speed;

use std::time::{Duration, Instant};

use serde_json::{Value, json};

use self::cluster::{ANNOTATION, Cluster, Node, wait_for_pings};
use crate::common::background::PingMonitor;
use crate::common::swarm::change_address;
use crate::common::{Shell as _, TestLab, add_ipv6_addresses, binary, eventually_eq, wait_until};

/// The API server is away until the agents' pauses have grown to their longest, and for as long as
/// h3 lets its watch be silent.
const OUTAGE: Duration = Duration::from_secs(15);

fn named(name: &str) -> Value {
    json!({"metadata": {"name": name}})
}

fn routes(node: &Node) -> usize {
    node.host.ok("ip -4 route").matches("dev flannel.1").count()
}

/// Makes the agent of a node find its name and credentials as in a pod. Its token ends with the secret `first`.
fn as_in_a_pod(node: &mut Node, cluster: &Cluster) {
    let pod = json!({"spec": {"nodeName": node.host.name, "serviceAccountName": "flannel"}});
    cluster.kubectl(&format!(
        "-n kube-flannel run agent --image=none --overrides='{pod}'"
    ));
    cluster.kubectl("-n kube-flannel create secret generic first");
    let token = cluster.token("--bound-object-kind=Secret --bound-object-name=first");
    let dir = &node.dir;
    node.host.ok(&format!("cd {dir} && printf {token} >token && printf kube-flannel >namespace && cp {}/apiserver.crt ca.crt", cluster.dir));
    let account = "/var/run/secrets/kubernetes.io";
    node.wrapper = format!(
        "env POD_NAME=agent POD_NAMESPACE=kube-flannel KUBERNETES_SERVICE_HOST={} KUBERNETES_SERVICE_PORT=6443 \
         unshare --mount --propagation=slave sh -c 'mount -t tmpfs none /var && mkdir -p {account} && ln -s {dir} {account}/serviceaccount && exec \"$@\"' -",
        cluster.host.addr
    );
    node.flags.clear();
}

#[lab::test(full)]
fn pods_reach_each_other_while_the_cluster_changes() {
    let lab = TestLab::without_daemons(&[3]);
    let hosts: [_; 3] = lab.hosts();
    add_ipv6_addresses(&hosts.each_ref());
    let Some(mut cluster) = Cluster::start(&lab.outside()) else {
        return;
    };
    cluster.apply_manifest();
    // The real nodes are on the second page of the list.
    let filler = |n| json!({"metadata": {"name": format!("a{n}")}, "spec": {"podCIDRs": ["10.244.255.0/24", "fd44:0:0:ff::/64"]}});
    cluster.add_nodes((0..260).map(filler).chain(["h1", "h2"].map(named)));
    let mut nodes = hosts.each_ref().map(|host| Node::new(host, &cluster));
    as_in_a_pod(&mut nodes[0], &cluster);
    nodes[1]
        .host
        .ok(&format!("sed -i s/6443/1/ {}/flannel.conf", nodes[1].dir));
    nodes[1].flags += &format!(" --kube-api-url={}", cluster.url());
    nodes[2].wrapper += &format!(" PONTOON_WATCH_SILENCE_SECONDS={}", OUTAGE.as_secs());

    // Agents wait for their nodes and for subnets, and a pod for its agent.
    let mut config = json!({"Network": "10.244.0.0/16", "Backend": {"Type": "vxlan"}});
    nodes.iter_mut().for_each(|node| node.start(&config));
    wait_until(30, "the agents say what they wait for", || {
        nodes[0].log().contains("--allocate-node-cidrs")
            && nodes[2].log().contains("\"h3\" not found")
    });
    assert!(
        nodes[0]
            .cni(&nodes[0].dir, "ADD", "early", &Value::Null)
            .stdout
            .contains(r#""code":11"#)
    );
    cluster.start_program("kube-controller-manager --controllers=node-ipam-controller --allocate-node-cidrs --cluster-cidr=10.244.0.0/16,fd44::/56");
    nodes[..2].iter().for_each(Node::wait_until_ready);
    eventually_eq(10, 1, || routes(&nodes[0]));
    cluster.add_nodes([named("h3")]);
    nodes[2].wait_until_ready();
    wait_for_pings(
        10,
        &nodes.each_ref().map(|node| node.add_pod(&node.dir, "v4")),
    );
    let h1 = cluster.node("h1");
    assert_eq!(
        h1["metadata"]["annotations"][format!("{ANNOTATION}/public-ip")],
        hosts[0].addr.to_string()
    );
    let condition = &h1["status"]["conditions"][0];
    assert_eq!(
        [&condition["type"], &condition["status"]],
        ["NetworkUnavailable", "False"]
    );

    config["EnableIPv6"] = true.into();
    config["IPv6Network"] = "fd44::/56".into();
    nodes.iter_mut().for_each(|node| node.start(&config));
    nodes.iter().for_each(Node::wait_until_ready);
    let pods = nodes.each_ref().map(|node| node.add_pod(&node.dir, "both"));
    assert_eq!(pods[0].addresses().len(), 2);
    wait_for_pings(10, &pods);
    let pings = PingMonitor::in_netns(&hosts[0], &pods[0].netns, pods[1].addresses()[0]);

    // A restart writes nothing.
    let writes = cluster.writes();
    assert!(writes >= 6, "{writes}");
    nodes[0].start(&config);
    nodes[0].wait_until_ready();
    assert_eq!(cluster.writes(), writes);

    // A malformed annotation, and a copy of another node's MAC, cost only that node its routes. Its agent mends them.
    let doctor = format!(
        "{} doctor -H unix://{}/run/subnet.sock",
        binary().display(),
        nodes[0].dir
    );
    let copy =
        cluster.node("h2")["metadata"]["annotations"][format!("{ANNOTATION}/backend-data")].clone();
    nodes[2].signal("STOP");
    for (data, problem) in [
        (copy, "the same MAC or key as node h2"),
        (json!("{]"), "backend-data of node h3 is invalid"),
    ] {
        cluster.annotate("h3", "backend-data", data);
        wait_until(15, problem, || {
            hosts[0].sh(&doctor).stdout.contains(problem)
        });
        eventually_eq(10, 1, || routes(&nodes[0]));
    }
    assert!(
        hosts[0]
            .ok("curl -s 127.0.0.1:8081/metrics")
            .contains("\npontoon_subnet_unusable_peers 1\n")
    );
    nodes[2].signal("CONT");
    wait_for_pings(10, &pods);

    // Another address: one that the host gets, and one that an administrator chooses.
    let public =
        || cluster.node("h3")["metadata"]["annotations"][format!("{ANNOTATION}/public-ip")].clone();
    let moved = change_address(&hosts[2], 99);
    eventually_eq(10, json!(moved), public);
    wait_for_pings(10, &pods);
    let second = moved.replace(".99", ".98");
    hosts[2].ok(&format!("ip addr add {second}/24 dev eth0"));
    for (name, wanted) in [("node-public-ip", &second), ("public-ip-overwrite", &moved)] {
        cluster.annotate("h3", name, json!(wanted));
        eventually_eq(10, json!(wanted), public);
        wait_for_pings(10, &pods);
    }

    // The API server is away, and h1's token is replaced. h3 notices nothing: the connection of its
    // watch stays silent for good, and its next watch is too old.
    nodes[2].signal("STOP");
    let ports =
        hosts[2].ok("ss -Htn state established dport = :6443 | awk -F '[ :]+' '{print $4}'");
    let ports = ports.replace('\n', ", ");
    hosts[2].ok(&format!(
        "nft 'add table ip deaf; add chain ip deaf in {{ type filter hook input priority 0; }}; \
         add rule ip deaf in tcp sport 6443 tcp dport {{ {ports} }} drop'"
    ));
    let stopped = Instant::now();
    std::fs::write(hosts[0].dir().join("token"), cluster.token("")).unwrap();
    cluster.kubectl("-n kube-flannel delete secret first");
    cluster.api_server = None;
    wait_until(15, "doctor tells", || {
        hosts[0]
            .sh(&doctor)
            .stdout
            .contains("no answer from the API server")
    });
    std::thread::sleep(OUTAGE.saturating_sub(stopped.elapsed()));
    assert_eq!(pings.lost(), [""; 0]);
    hosts[0].ok("ip route flush dev flannel.1");
    wait_for_pings(5, &pods);
    cluster.start_api_server();

    let subnets = cluster.node("h2")["spec"].clone();
    cluster.kubectl("delete node h2");
    nodes[2].signal("CONT");
    for node in [&nodes[0], &nodes[2]] {
        eventually_eq(30, 1, || routes(node));
    }
    assert!(nodes[2].log().contains("answers 410"), "{}", nodes[2].log());

    // A node that comes back is annotated again. With another subnet, its agent ends.
    cluster.add_nodes([json!({"metadata": {"name": "h2"}, "spec": subnets})]);
    wait_for_pings(30, &pods);
    assert_eq!(hosts[0].sh(&doctor).status, 0);
    cluster.kubectl("delete node h2");
    cluster.add_nodes([json!({"metadata": {"name": "h2"}, "spec": {"podCIDRs": ["10.244.99.0/24", "fd44:0:0:99::/64"]}})]);
    eventually_eq(10, Some(1), || nodes[1].agent.as_mut().unwrap().status());
    assert!(nodes[1].log().contains("replace this node's pods"));
    let status = |node: &Node| node.cni(&node.dir, "STATUS", "", &Value::Null);
    assert!(status(&nodes[1]).stdout.contains(r#""code":50"#));
    nodes[1].start(&config);
    eventually_eq(60, 0, || status(&nodes[1]).status);
    assert_eq!(hosts[1].ok("ip -o addr show cni0 scope global"), "");
    let renewed = nodes[1].add_pod(&nodes[1].dir, "renewed");
    wait_until(60, "a new pod is reached", || pods[0].reaches(&renewed));

    // The rest of the plugin's commands.
    let cni = |command, pod| nodes[0].cni(&nodes[0].dir, command, pod, &pods[0].result);
    assert!(cni("VERSION", "both").stdout.contains("0.3.1"));
    let latest =
        json!({"cniVersion": "1.1.0", "name": "cbr0", "subnetFile": nodes[0].subnet_file()});
    let answer = hosts[0].sh(&format!(
        "echo '{latest}' | CNI_COMMAND=STATUS CNI_PATH=/usr/lib/cni {}/flannel",
        nodes[0].dir
    ));
    let spoken = hosts[0].ok("CNI_COMMAND=VERSION /usr/lib/cni/bridge </dev/null");
    assert_eq!(
        answer.stdout.contains("does not speak CNI 1.1.0"),
        !spoken.contains("1.1.0")
    );
    assert!(
        cni("DEL", "../both")
            .stdout
            .contains("invalid CNI_CONTAINERID")
    );
    let checked = cni("CHECK", "both");
    assert_eq!(checked.status, 0, "{}", checked.stdout);
    hosts[0].ok(&format!(
        "nsenter --net={} ip addr flush dev eth0",
        pods[0].netns
    ));
    assert_eq!(cni("CHECK", "both").status, 1);
    let reserved = hosts[0]
        .dir()
        .join("addresses/cbr0")
        .join(pods[0].addresses()[0]);
    let reservations = format!("grep -rlw v4 {0}/addresses; ls {0}/pods", nodes[0].dir);
    assert_eq!(hosts[0].ok(&reservations).lines().count(), 3);
    assert_eq!(cni("GC", "").status, 0);
    assert_eq!(hosts[0].ok(&reservations), "both");
    assert!(reserved.exists());
    assert_eq!(
        [cni("DEL", "both").status, cni("DEL", "both").status],
        [0, 0]
    );
    assert!(!reserved.exists() && cni("CHECK", "both").stdout.contains(r#""code":3"#));
    drop((nodes, cluster));
    lab.assert_clean();
}
