//! Nodes join a swarm, are listed, and leave; managers report events of the swarm.

use std::collections::BTreeSet;

use crate::common::container::{can_ping, can_ping_with_size, run};
use crate::common::swarm::{CREATE_SERVICE, network_names, node_id, node_states, remove_network};
use crate::common::{
    Differences, Shell as _, TestLab, binary, eventually_eq, skip_on_docker, skip_part_on_docker,
    swarm_init, wait_until,
};

#[lab::test(full)]
fn nodes_join_are_listed_are_updated_and_leave() {
    let lab = TestLab::new(&[2, 1]);
    let [h1, h2, h3] = lab.hosts();
    let said = h1.ok(&format!(
        "docker swarm init --advertise-addr={0} --listen-addr={0}:2377",
        h1.addr
    ));
    let id = node_id(&h1);
    let token = h1.ok("docker swarm join-token -q worker");
    assert!(
        said.starts_with(&format!(
            "Swarm initialized: current node ({id}) is now a manager."
        )),
        "{said}"
    );
    let join = format!("docker swarm join --token {token} {}:2377", h1.addr);
    assert!(said.contains(&join), "{said}");
    assert!(h1.ok("docker swarm join-token worker").contains(&join));
    assert_eq!(h2.ok(&join), "This node joined a swarm as a worker.");
    // After a rotation the old token is refused; nodes that have joined stay.
    let rotated = h1.ok("docker swarm join-token -q --rotate worker");
    assert_ne!(rotated, token);
    assert_eq!(
        rotated.rsplit_once('-').unwrap().0,
        token.rsplit_once('-').unwrap().0
    );
    let manager_token = h1.ok("docker swarm join-token -q manager");
    assert_ne!(manager_token, rotated);
    assert_eq!(h3.sh(&join).status, 1);
    // With two addresses on the interface, `swarm init` needs a choice; `swarm join` uses the route to the manager.
    h3.ok("ip addr add 198.18.200.3/24 dev eth0");
    let undecided = h3.sh("docker swarm init").stderr;
    assert!(
        undecided.contains("could not choose an IP address to advertise since this system has multiple addresses on interface eth0"),
        "{undecided}"
    );
    h3.ok(&format!(
        "docker swarm join --token {rotated} {}:2377",
        h1.addr
    ));

    let ls = "docker node ls --format '{{.ID}} {{.Self}} {{.Status}} {{.Availability}} {{.ManagerStatus}}'";
    let rows: BTreeSet<String> = h1
        .ok(ls)
        .lines()
        .map(|row| row.trim().to_string())
        .collect();
    let (id2, id3) = (node_id(&h2), node_id(&h3));
    let expected = [
        format!("{id} true Ready Active Leader"),
        format!("{id2} false Ready Active"),
        format!("{id3} false Ready Active"),
    ];
    assert_eq!(rows, BTreeSet::from(expected));
    let node = h1.json(&format!("docker node inspect -f '{{{{json .}}}}' {id3}"));
    let mut differences = Differences::default();
    differences.compare_json(
        &node,
        [
            ("/ID", format!("{id3:?}")),
            ("/Spec/Role", r#""worker""#.into()),
            ("/Spec/Availability", r#""active""#.into()),
            ("/Status/State", r#""ready""#.into()),
            ("/Status/Addr", format!("\"{}\"", h3.addr)),
            (
                "/Description/Platform",
                r#"{"Architecture":"x86_64","OS":"linux"}"#.into(),
            ),
        ],
    );
    let pretty = h1.ok("docker node inspect --pretty self");
    for line in [
        "Leader:\t\tYes",
        "State:\t\t\tReady",
        "Raft Status:\t\tReachable",
    ] {
        differences.compare(
            line,
            "shown",
            if pretty.contains(line) {
                "shown"
            } else {
                &pretty
            },
        );
    }
    let info = h2.json("docker info -f '{{json .Swarm}}'");
    differences.compare(
        "NodeAddr",
        &h2.addr.to_string(),
        info["NodeAddr"].as_str().unwrap(),
    );
    differences.compare(
        "LocalNodeState",
        "active",
        info["LocalNodeState"].as_str().unwrap(),
    );
    differences.compare(
        "ControlAvailable",
        "false",
        &info["ControlAvailable"].to_string(),
    );
    differences.compare(
        "RemoteManagers",
        &format!("{}:2377", h1.addr),
        info["RemoteManagers"][0]["Addr"].as_str().unwrap(),
    );
    differences.compare(
        "info",
        "3 1",
        &h1.ok("docker info -f '{{.Swarm.Nodes}} {{.Swarm.Managers}}'"),
    );
    differences.assert_none();
    h1.ok(&format!(
        "docker node update --label-add rack=a --availability drain {id2}"
    ));
    assert_eq!(
        h1.ok(&format!(
            "docker node inspect -f '{{{{.Spec.Labels.rack}}}} {{{{.Spec.Availability}}}}' {id2}"
        )),
        "a drain"
    );

    assert_eq!(h2.ok("docker swarm leave"), "Node left the swarm.");
    assert_eq!(
        h2.ok("docker info -f '{{.Swarm.LocalNodeState}}'"),
        "inactive"
    );
    let status = |id: &str| {
        h1.ok(&format!(
            "docker node inspect -f '{{{{.Status.State}}}}' {id}"
        ))
    };
    eventually_eq(40, "down".to_string(), || status(&id2));
    assert_eq!(h1.ok(&format!("docker node rm {id2}")), id2);
    assert_eq!(h1.sh(&format!("docker node rm {id3}")).status, 1);
    assert_eq!(h1.ok("docker swarm leave --force"), "Node left the swarm.");
    assert!(!network_names(&h1).contains("ingress"));
    // The host can create a new swarm.
    swarm_init(&h1);
    assert_eq!(h1.ok("docker node ls -q | wc -l"), "1");
    lab.without(&h3).assert_clean();
}

#[lab::test(full)]
fn manager_behind_nat_is_reached_by_its_public_address() {
    let lab = TestLab::new(&[1, 1]);
    let [h1, h2] = lab.hosts();
    // Like an elastic IP address: the router translates it, and h1 itself does not have it.
    let public = "198.18.200.1";
    let rules = format!(
        "table ip nat {{
           chain in {{ type nat hook prerouting priority dstnat; iifname eth2 ip daddr {public} dnat to {0}; }}
           chain out {{ type nat hook postrouting priority srcnat; oifname eth2 ip saddr {0} snat to {public}; }}
         }}",
        h1.addr
    );
    let router = h1.netns().with_file_name("router");
    h1.ok(&format!(
        "echo '{rules}' | nsenter --net={} nft -f -",
        router.display()
    ));
    h1.ok(&format!("docker swarm init --advertise-addr {public}"));
    let token = h1.ok("docker swarm join-token -q worker");
    h2.ok(&format!("docker swarm join --token {token} {public}:2377"));
    eventually_eq(10, "Ready Ready".to_string(), || node_states(&h1));
    h1.ok("docker network create -d overlay --attachable att");
    run(&h1, "c1", "--network att");
    run(&h2, "c2", "--network att");
    wait_until(10, "the containers reach each other by name", || {
        can_ping(&h1, "c1", "c2") && can_ping(&h2, "c2", "c1")
    });
    assert!(can_ping_with_size(&h1, "c1", "c2", 1400) && can_ping_with_size(&h2, "c2", "c1", 1400));
    if !skip_part_on_docker() {
        let own = "docker node inspect -f '{{.Status.Addr}} {{.ManagerStatus.Addr}}' self";
        assert_eq!(h1.ok(own), format!("{public} {public}:2377"));
        h1.restart_daemon().unwrap();
        eventually_eq(10, "Ready Ready".to_string(), || node_states(&h1));
        assert!(can_ping(&h1, "c1", "c2"));
    }
    lab.assert_clean();
}

#[lab::test(full)]
fn manager_reports_events_of_services_networks_and_nodes() {
    let lab = TestLab::swarm(&[1, 1]);
    let [h1, h2] = lab.hosts();
    h1.ok("docker network create -d overlay net");
    h1.ok(&format!(
        "{CREATE_SERVICE} --name web --network net busybox sleep infinity"
    ));
    h1.ok("docker service rm web");
    h1.ok(&format!(
        "docker node update --availability drain {}",
        node_id(&h2)
    ));
    remove_network(20, &h1, "net");
    let events = |kind: &str| {
        h1.ok(&format!(
            "docker events --since 10m --until $(($(date +%s) + 1)) --filter scope=swarm --filter type={kind} \
             --format '{{{{.Action}}}} {{{{.Actor.Attributes.name}}}}'"
        ))
    };
    let services = events("service");
    assert!(
        services.starts_with("create web") && services.ends_with("remove web"),
        "{services}"
    );
    let networks = events("network");
    assert!(
        networks.contains("create net") && networks.contains("remove net"),
        "{networks}"
    );
    let nodes = events("node");
    assert!(
        nodes.contains("create") && nodes.contains("update"),
        "{nodes}"
    );
    lab.assert_clean();
}

#[lab::test(full)]
fn a_nodes_version_is_outdated_only_by_a_change_of_its_spec() {
    if skip_on_docker("Docker also refuses the version after a change of the status") {
        return;
    }
    let lab = TestLab::swarm(&[3]);
    let [h1, _, h3] = lab.hosts();
    h1.ok("docker node promote h2 h3");
    let managers = || {
        h3.sh("docker node ls --format '{{.ManagerStatus}}' | xargs")
            .stdout
    };
    eventually_eq(30, "Leader Reachable Reachable\n".to_owned(), managers);
    let version = || h3.ok("docker node inspect -f '{{.Version.Index}}' h3");
    let read = version();

    let demoted = h3.sh("docker node demote h1 h2");
    assert_eq!(demoted.status, 0, "{demoted:?}");
    eventually_eq(30, "Leader\n".to_owned(), managers);

    wait_until(30, "the new leader has written the node's status", || {
        version() != read
    });
    let update = |label: &str| {
        h3.ok(&format!(
            r#"curl -s --unix-socket {} http://h3/nodes/h3/update?version={read} \
               --json '{{"Role": "manager", "Availability": "active", "Labels": {{"{label}": ""}}}}'"#,
            h3.socket().display()
        ))
    };
    assert_eq!(update("first"), "");
    assert!(update("second").contains("update out of sequence"));
    lab.assert_clean();
}

#[lab::test(full)]
fn a_limited_join_token_is_hidden_and_outlasts_an_update_of_the_swarm() {
    if skip_on_docker("Docker's tokens have no limits") {
        return;
    }
    let lab = TestLab::new(&[1]);
    let [h1] = &lab.hosts();
    let token = format!("{} swarm token", binary().display());
    h1.ok(&format!("docker swarm init --advertise-addr {}", h1.addr));
    h1.ok(&format!(
        "{token} create && docker swarm update --task-history-limit 2"
    ));
    let swarm = h1.ok("docker info -f '{{json .Swarm.Cluster.Spec}}'");
    assert!(!swarm.contains("pontoon."), "{swarm}");
    assert_eq!(h1.ok(&format!("{token} ls | grep -c worker")), "1");
    lab.assert_clean();
}
