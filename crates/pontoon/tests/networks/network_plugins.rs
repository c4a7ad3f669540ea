//! Third-party network and IPAM drivers that are plugins.

use std::time::Duration;

use crate::common::background::Background;
use crate::common::container::{address, can_ping, inspect, resolve, run};
use crate::common::plugin::{FakeAnswer, Plugin, plugin_dir};
use crate::common::{
    Shell as _, TestLab, footprint, is_docker, skip_on_docker, skip_part_on_docker, swarm_init,
    swarm_join, wait_until,
};
use lab::Host;
use serde_json::{Value, json};

/// A lab of one host whose engine looks for plugins in `dir`.
fn lab_with_plugins(dir: &tempfile::TempDir) -> (TestLab, Host) {
    let dir = dir.path().display().to_string();
    let lab = match is_docker() {
        true => TestLab::new(&[1]),
        false => TestLab::with_flags(&[1], &["--plugin-dir", &dir]),
    };
    let [h1] = lab.hosts();
    if is_docker() {
        // Where br_netfilter is loaded, Docker's FORWARD policy also drops packets on a plugin's bridge.
        h1.ok("iptables -I DOCKER-USER -j ACCEPT");
    }
    (lab, h1)
}

/// Bodies of the calls of one method.
fn bodies<'a>(calls: &'a [(String, Value)], method: &str) -> Vec<&'a Value> {
    let found = calls.iter().filter(|(m, _)| m == method);
    found.map(|(_, body)| body).collect()
}

/// Methods that a network driver was called with, in order, without those that the engines call at different times.
fn driver_calls(calls: &[(String, Value)]) -> Vec<&str> {
    let methods = calls.iter().map(|(method, _)| method.as_str());
    methods
        .filter_map(|m| m.strip_prefix("NetworkDriver."))
        .filter(|m| !m.contains("ExternalConnectivity") && *m != "EndpointOperInfo")
        // The dockerds of other tests find the plugin in the same folder, and ask at any time.
        .filter(|m| !is_docker() || *m != "GetCapabilities")
        .collect()
}

#[lab::test(quick)]
fn plugin_driver_gets_the_calls_of_a_networks_life() {
    let dir = tempfile::tempdir().unwrap();
    let (lab, h1) = lab_with_plugins(&dir);
    let plugin = Plugin::start(&h1, &plugin_dir(&dir), "ref");
    let before = footprint(&h1);
    let name = &plugin.name;
    h1.ok(&format!(
        "docker network create -d {name} -o colour=red --subnet 10.44.0.0/24 --aux-address spare=10.44.0.9 net"
    ));
    let calls = plugin.calls();
    if is_docker() {
        assert!(!bodies(&calls, "NetworkDriver.GetCapabilities").is_empty());
        assert_eq!(driver_calls(&calls), ["CreateNetwork"]);
    } else {
        assert_eq!(driver_calls(&calls), ["GetCapabilities", "CreateNetwork"]);
    }
    let made = bodies(&calls, "NetworkDriver.CreateNetwork")[0];
    let network = h1.json("docker network inspect net")[0].clone();
    assert_eq!(made["NetworkID"], network["Id"]);
    assert_eq!(
        made["Options"]["com.docker.network.generic"],
        json!({ "colour": "red" })
    );
    assert_eq!(
        made["IPv4Data"],
        json!([{ "AddressSpace": "LocalDefault", "Pool": "10.44.0.0/24", "Gateway": "10.44.0.1/24", "AuxAddresses": { "spare": "10.44.0.9/24" } }])
    );
    assert_eq!(
        (&network["Driver"], &network["Scope"]),
        (&json!(name), &json!("local"))
    );
    let plugins = h1.ok("docker info -f '{{.Plugins.Network}}'");
    assert!(plugins.contains(name.as_str()), "{plugins}");
    assert!(
        h1.ok("docker network ls --filter driver=bridge -q")
            .lines()
            .count()
            >= 1
    );
    assert_eq!(
        h1.ok(&format!(
            "docker network ls --filter driver={name} --format '{{{{.Name}}}}'"
        )),
        "net"
    );

    run(&h1, "c1", "--network net");
    run(
        &h1,
        "c2",
        "--network net --ip 10.44.0.77 --network-alias two",
    );
    let calls = plugin.calls();
    assert_eq!(
        driver_calls(&calls),
        ["CreateEndpoint", "Join", "CreateEndpoint", "Join"]
    );
    let created = bodies(&calls, "NetworkDriver.CreateEndpoint");
    assert_eq!(created[1]["Interface"]["Address"], "10.44.0.77/24");
    let joined = bodies(&calls, "NetworkDriver.Join")[0];
    assert!(joined["SandboxKey"].as_str().unwrap().starts_with('/'));
    assert_eq!(address(&h1, "c1", "net"), "10.44.0.2");
    assert!(can_ping(&h1, "c1", "two") && can_ping(&h1, "c2", "c1"));
    assert!(can_ping(&h1, "c1", "10.44.0.1"), "the plugin's bridge");
    let links = h1.ok("docker exec c1 ip -o addr show plug0");
    assert!(links.contains("10.44.0.2/24"), "{links}");
    let routes = h1.ok("docker exec c1 ip route");
    assert!(
        routes.contains("192.0.2.0/24 dev plug0") && !routes.contains("default"),
        "{routes}"
    );
    assert_eq!(resolve(&h1, "c1", "two").len(), 1);

    // A running container is connected and disconnected.
    run(&h1, "c3", "");
    plugin.calls();
    h1.ok("docker network connect net c3");
    assert!(can_ping(&h1, "c3", "c1"));
    h1.ok("docker network disconnect net c3");
    let calls = plugin.calls();
    assert_eq!(
        driver_calls(&calls),
        ["CreateEndpoint", "Join", "Leave", "DeleteEndpoint"]
    );
    assert_ne!(h1.sh("docker exec c3 ip link show plug0").status, 0);
    assert_ne!(h1.sh("docker network rm net").status, 0, "it is in use");
    h1.ok("docker rm -f c1 c2 c3");
    // The CLI removes containers concurrently.
    let calls = plugin.calls();
    let mut calls = driver_calls(&calls);
    calls.sort_unstable();
    assert_eq!(
        calls,
        ["DeleteEndpoint", "DeleteEndpoint", "Leave", "Leave"]
    );
    h1.ok("docker network rm net");
    assert_eq!(driver_calls(&plugin.calls()), ["DeleteNetwork"]);
    wait_until(5, "nothing is left on the host", || {
        footprint(&h1) == before
    });
    drop(plugin);
    lab.assert_clean();
}

#[lab::test(full)]
fn ipam_plugin_chooses_subnets_and_addresses() {
    let dir = tempfile::tempdir().unwrap();
    let (lab, h1) = lab_with_plugins(&dir);
    let plugin = Plugin::start(&h1, &plugin_dir(&dir), "ref");
    let before = footprint(&h1);
    let name = &plugin.name;
    h1.ok(&format!(
        "docker network create --ipam-driver {name} --ipam-opt floor=7 --subnet 10.78.1.0/24 chosen"
    ));
    h1.ok(&format!("docker network create --ipam-driver {name} given"));
    let calls = plugin.calls();
    let pools = bodies(&calls, "IpamDriver.RequestPool");
    assert_eq!(
        *pools[0],
        json!({ "AddressSpace": "here", "Pool": "10.78.1.0/24", "SubPool": "", "Options": { "floor": "7" }, "V6": false })
    );
    let gateway = bodies(&calls, "IpamDriver.RequestAddress")[0];
    assert_eq!(
        gateway["Options"]["RequestAddressType"],
        "com.docker.network.gateway"
    );
    let shown = h1.json("docker network inspect given")[0]["IPAM"].clone();
    assert_eq!(
        shown["Config"],
        json!([{ "Subnet": "10.77.0.0/16", "Gateway": "10.77.0.254" }])
    );
    assert_eq!(shown["Driver"], json!(name));
    run(&h1, "c1", "--network chosen --ip 10.78.1.66");
    run(&h1, "c2", "--network given");
    run(&h1, "c3", "--network given");
    assert_eq!(address(&h1, "c1", "chosen"), "10.78.1.66");
    assert!(can_ping(&h1, "c2", "c3") && can_ping(&h1, "c2", "10.77.0.254"));
    let calls = plugin.calls();
    let requests = bodies(&calls, "IpamDriver.RequestAddress");
    assert_eq!(requests[0]["Address"], "10.78.1.66");
    let mac = inspect(&h1, "c1", "{{.NetworkSettings.Networks.chosen.MacAddress}}");
    assert_eq!(
        requests[0]["Options"]["com.docker.network.endpoint.macaddress"],
        json!(mac)
    );
    h1.ok("docker rm -f c1 c2 c3 && docker network rm chosen given");
    let calls = plugin.calls();
    let released: Vec<_> = bodies(&calls, "IpamDriver.ReleaseAddress")
        .iter()
        .map(|body| body["Address"].as_str().unwrap().to_string())
        .collect();
    assert_eq!(
        released.len(),
        5,
        "three containers, two gateways: {released:?}"
    );
    assert_eq!(bodies(&calls, "IpamDriver.ReleasePool").len(), 2);

    // With the IPAM driver `null` the network driver chooses the addresses.
    h1.ok(&format!(
        "docker network create -d {name} --ipam-driver null free"
    ));
    run(&h1, "c1", "--network free");
    run(&h1, "c2", "--network free");
    assert!(address(&h1, "c1", "free").starts_with("10.99.0."));
    assert!(can_ping(&h1, "c1", "c2"));
    h1.ok("docker rm -f c1 c2 && docker network rm free");
    wait_until(5, "nothing is left on the host", || {
        footprint(&h1) == before
    });
    drop(plugin);
    lab.assert_clean();
}

#[lab::test(full)]
fn plugin_driver_gets_published_ports_and_sets_the_gateway() {
    let dir = tempfile::tempdir().unwrap();
    let (lab, h1) = lab_with_plugins(&dir);
    let plugin = Plugin::start(&h1, &plugin_dir(&dir), "ref");
    h1.ok(&format!("docker network create -d {} net", plugin.name));
    plugin.calls();
    // A join answer with a gateway, but an interface that does not exist.
    let network = h1.json("docker network inspect net")[0].clone();
    let gateway = network["IPAM"]["Config"][0]["Gateway"]
        .as_str()
        .unwrap()
        .to_string();
    let answer = |endpoint: &str| {
        json!({
            "InterfaceName": { "SrcName": format!("rc{endpoint}"), "DstPrefix": "eth" },
            "Gateway": gateway,
        })
    };
    h1.ok("docker create --name c1 --network net -p 4711:80 busybox sleep 600");
    plugin.fake("NetworkDriver.Join", FakeAnswer::Json(answer("none")));
    let failed = h1.sh("docker start c1");
    assert_ne!(failed.status, 0, "the interface does not exist");
    plugin.answer_normally();
    plugin.calls();
    h1.ok("docker start c1");
    let calls = plugin.calls();
    let expected = json!([{ "Proto": 6, "IP": "", "Port": 80, "HostIP": "", "HostPort": 4711, "HostPortEnd": 4711 }]);
    let joined = bodies(&calls, "NetworkDriver.Join")[0];
    assert_eq!(joined["Options"]["com.docker.network.portmap"], expected);
    assert_eq!(
        joined["Options"]["com.docker.network.endpoint.exposedports"],
        json!([{ "Proto": 6, "Port": 80 }])
    );
    h1.ok("docker rm -f c1 && docker network rm net");
    drop(plugin);
    lab.assert_clean();
}

#[lab::test(full)]
fn plugin_driver_with_global_connectivity_is_notified_of_swarm_nodes() {
    let dir = tempfile::tempdir().unwrap();
    let lab = match is_docker() {
        true => TestLab::new(&[2]),
        false => TestLab::with_flags(&[2], &["--plugin-dir", &dir.path().display().to_string()]),
    };
    let [h1, h2] = lab.hosts();
    swarm_init(&h1);
    let capabilities = json!({ "Scope": "local", "ConnectivityScope": "global" });
    let plugin = Plugin::start_with(&h1, &plugin_dir(&dir), "ref", |plugin| {
        plugin.fake(
            "NetworkDriver.GetCapabilities",
            FakeAnswer::Json(capabilities),
        );
    });
    h1.ok(&format!("docker network create -d {} net", plugin.name));
    let mut calls = Vec::new();
    let mut notified = |method: &str, host: &Host, own: bool| {
        calls.extend(plugin.calls());
        calls.iter().any(|(called, body): &(String, Value)| {
            let data = &body["DiscoveryData"];
            called == method
                && body["DiscoveryType"] == json!(1)
                && data["Address"] == json!(host.addr.to_string())
                && data["Self"] == json!(own)
        })
    };
    wait_until(20, "the plugin is notified of its own node", || {
        notified("NetworkDriver.DiscoverNew", &h1, true)
    });
    swarm_join(&h2, &h1);
    wait_until(20, "the plugin is notified of a new node", || {
        notified("NetworkDriver.DiscoverNew", &h2, false)
    });
    h2.ok("docker swarm leave");
    wait_until(20, "the plugin is notified of a node that left", || {
        notified("NetworkDriver.DiscoverDelete", &h2, false)
    });
    h1.ok("docker network rm net");
    lab.assert_clean();
}

#[lab::test(full)]
fn invalid_plugin_answers_are_reported_and_leave_nothing() {
    let dir = tempfile::tempdir().unwrap();
    let (lab, h1) = lab_with_plugins(&dir);
    let plugin = Plugin::start(&h1, &plugin_dir(&dir), "wrong");
    let name = &plugin.name;
    assert_eq!(
        h1.sh("docker network create -d nobody x").stderr.trim(),
        "Error response from daemon: plugin \"nobody\" not found"
    );
    assert_eq!(h1.sh("docker network create -d ../../etc/x x").status, 1);
    run(&h1, "other", "");
    h1.ok(&format!("docker network create -d {name} net"));
    let before = footprint(&h1);
    let join_answer = |src: &str| {
        FakeAnswer::Json(
            json!({ "InterfaceName": { "SrcName": src, "DstPrefix": "eth" }, "DisableGatewayService": true }),
        )
    };
    let huge = [
        &b"HTTP/1.1 200 OK\r\nContent-Length: 99999999\r\n\r\n"[..],
        &vec![b'a'; 3 << 20],
    ]
    .concat();
    let others_interface =
        h1.ok("ip -o link show master docker0 | cut -d: -f2 | cut -d@ -f1 | head -1");
    let table: Vec<(&str, FakeAnswer, &str)> = vec![
        (
            "NetworkDriver.CreateEndpoint",
            FakeAnswer::Json(json!({ "Err": "out of cables" })),
            "out of cables",
        ),
        (
            "NetworkDriver.CreateEndpoint",
            FakeAnswer::Json(json!({ "Interface": { "Address": "10.1.1.1/24" } })),
            "driver modified interface address",
        ),
        (
            "NetworkDriver.CreateEndpoint",
            FakeAnswer::Json(json!({ "Interface": { "MacAddress": "ff:ff:ff:ff:ff:ff" } })),
            "is not a MAC address",
        ),
        (
            "NetworkDriver.CreateEndpoint",
            FakeAnswer::Json(json!([1, 2])),
            "gave an invalid answer",
        ),
        (
            "NetworkDriver.Join",
            join_answer("nothing"),
            "there is no link nothing on the host",
        ),
        (
            "NetworkDriver.Join",
            join_answer("../../proc"),
            "is not the name of a network interface",
        ),
        ("NetworkDriver.Join", join_answer("lo"), "the host uses it"),
        (
            "NetworkDriver.Join",
            join_answer("eth0"),
            "the host uses it",
        ),
        (
            "NetworkDriver.Join",
            join_answer("docker0"),
            "the host uses it",
        ),
        (
            "NetworkDriver.Join",
            join_answer(others_interface.trim()),
            "the host uses it",
        ),
        (
            "NetworkDriver.Join",
            FakeAnswer::Json(json!({ "Gateway": "nowhere" })),
            "unable to parse Gateway",
        ),
        (
            "NetworkDriver.Join",
            FakeAnswer::Json(json!({ "StaticRoutes": [{ "Destination": "x" }] })),
            "is not a route",
        ),
        (
            "NetworkDriver.Join",
            FakeAnswer::Raw(b"SSH-2.0-OpenSSH\r\n".to_vec()),
            "gave an invalid answer to NetworkDriver.Join",
        ),
        (
            "NetworkDriver.Join",
            FakeAnswer::Raw(huge),
            "longer than the limit of 1 MiB",
        ),
        (
            "NetworkDriver.Join",
            FakeAnswer::Close,
            "request NetworkDriver.Join to plugin",
        ),
        (
            "NetworkDriver.ProgramExternalConnectivity",
            FakeAnswer::Json(json!({ "Err": "no ports" })),
            "",
        ),
    ];
    for (method, answer, expected) in table {
        // dockerd accepts most of these answers, and has other error messages.
        if expected != "out of cables" && skip_part_on_docker() {
            continue;
        }
        plugin.answer_normally();
        plugin.fake(method, answer.clone());
        let output = h1.sh("docker run --rm --network net busybox true");
        assert_eq!(
            output.status != 0,
            !expected.is_empty(),
            "{method} {answer:?}: {}",
            output.stderr
        );
        assert!(
            output.stderr.contains(expected),
            "{method} {answer:?}: {}",
            output.stderr
        );
        wait_until(5, &format!("{method} {answer:?}: nothing is left"), || {
            footprint(&h1) == before
        });
        assert!(can_ping(&h1, "other", "172.17.0.1"));
    }
    plugin.answer_normally();
    // Wrong answers of an IPAM driver.
    let table: Vec<(&str, FakeAnswer, &str)> = vec![
        (
            "IpamDriver.RequestPool",
            FakeAnswer::Json(json!({ "Error": "none left" })),
            "none left",
        ),
        (
            "IpamDriver.RequestPool",
            FakeAnswer::Json(json!({ "PoolID": "p", "Pool": "everything" })),
            "is not a subnet",
        ),
        (
            "IpamDriver.RequestPool",
            FakeAnswer::Json(json!({ "PoolID": "pool-172.17.0.0/16", "Pool": "172.17.0.0/16" })),
            "overlaps",
        ),
        (
            "IpamDriver.RequestPool",
            FakeAnswer::Json(json!({ "PoolID": "p", "Pool": "fd00::/64" })),
            "which is not IPv4",
        ),
        (
            "IpamDriver.RequestAddress",
            FakeAnswer::Json(json!({ "Address": "192.0.2.1/16" })),
            "which is not in its pool",
        ),
        (
            "IpamDriver.RequestAddress",
            FakeAnswer::Json(json!({})),
            "no IP address returned",
        ),
    ];
    for (method, answer, expected) in table {
        if expected != "none left" && skip_part_on_docker() {
            continue;
        }
        plugin.answer_normally();
        plugin.fake(method, answer.clone());
        let output = h1.sh(&format!("docker network create --ipam-driver {name} bad"));
        assert_ne!(output.status, 0, "{method} {answer:?}");
        assert!(
            output.stderr.contains(expected),
            "{method} {answer:?}: {}",
            output.stderr
        );
        assert_eq!(footprint(&h1), before, "{method} {answer:?}");
    }
    plugin.answer_normally();
    if !skip_part_on_docker() {
        // The plugin gives out an address twice.
        h1.ok(&format!("docker network create --ipam-driver {name} twice"));
        plugin.fake(
            "IpamDriver.RequestAddress",
            FakeAnswer::Json(json!({ "Address": "10.77.0.50/16" })),
        );
        run(&h1, "first", "--network twice");
        let output = h1.sh("docker run --rm --network twice busybox true");
        assert!(output.stderr.contains("in use"), "{}", output.stderr);
        plugin.answer_normally();
        h1.ok("docker rm -f first && docker network rm twice");
    }
    h1.ok("docker network rm net && docker rm -f other");
    drop(plugin);
    lab.assert_clean();
}

#[lab::test(full)]
fn hanging_or_dead_plugin_blocks_only_its_own_networks() {
    if skip_on_docker("Docker waits forever") {
        return;
    }
    let dir = tempfile::tempdir().unwrap();
    let (lab, h1) = lab_with_plugins(&dir);
    let before = footprint(&h1);
    let plugin = Plugin::start(&h1, &plugin_dir(&dir), "slow");
    let name = plugin.name.clone();
    h1.ok(&format!("docker network create -d {name} net"));
    h1.ok("docker network create other");
    run(&h1, "c1", "--network net");
    run(&h1, "leaving", "--network net");
    for method in ["CreateEndpoint", "CreateNetwork", "Leave"] {
        plugin.fake(&format!("NetworkDriver.{method}"), FakeAnswer::Hang);
    }
    let mut removing = Background::start(&h1, "docker rm -f leaving");
    let mut hanging = Background::start(&h1, "docker run --rm --network net busybox true");
    let mut creating = Background::start(&h1, &format!("docker network create -d {name} net2"));
    std::thread::sleep(Duration::from_millis(500));
    run(&h1, "c2", "--network other");
    run(&h1, "c3", "--network other");
    assert!(can_ping(&h1, "c2", "c3"));
    h1.ok("docker network ls && docker info && docker network inspect net && docker rm -f c2 c3");
    // Nothing of that has waited for a call to the plugin to time out.
    for command in [&mut removing, &mut hanging, &mut creating] {
        assert_eq!(command.status(), None, "{}", command.output());
    }
    wait_until(55, "both commands time out", || {
        hanging.status().is_some() && creating.status().is_some()
    });
    assert!(
        hanging
            .output()
            .contains("did not answer NetworkDriver.CreateEndpoint within 30 seconds"),
        "{}",
        hanging.output()
    );
    assert_ne!(h1.sh("docker network inspect net2").status, 0);
    // The plugin is gone for good: its containers and networks can be removed all the same.
    drop(plugin);
    // The time limit of SIGKILL is for the process, not for leaving a slow network.
    wait_until(40, "the removal ends", || removing.status().is_some());
    assert_eq!(removing.status(), Some(0), "{}", removing.output());
    h1.ok("docker rm -f c1");
    h1.ok("docker network rm net other");
    // Interfaces that the plugin created are not ours to delete: the test does.
    h1.ok("for link in $(ip -o link | cut -d: -f2 | cut -d@ -f1 | grep -E '^ r[abc]'); do ip link del $link; done; true");
    wait_until(5, "nothing is left on the host", || {
        footprint(&h1) == before
    });
    lab.assert_clean();
}

#[lab::test(full)]
fn restarted_daemon_restores_plugin_endpoints() {
    let dir = tempfile::tempdir().unwrap();
    let (lab, h1) = lab_with_plugins(&dir);
    if skip_part_on_docker() {
        // Docker's containers end with their daemon.
        return lab.assert_clean();
    }
    let plugin = Plugin::start(&h1, &plugin_dir(&dir), "ref");
    let name = &plugin.name;
    let before = footprint(&h1);
    h1.ok(&format!(
        "docker network create -d {name} --ipam-driver {name} --subnet 10.78.2.0/24 net"
    ));
    run(&h1, "c1", "--network net");
    run(&h1, "c2", "--network net");
    let ip = address(&h1, "c1", "net");
    plugin.calls();
    h1.kill_daemon().unwrap();
    h1.restart_daemon().unwrap();
    assert_eq!(address(&h1, "c1", "net"), ip);
    assert!(can_ping(&h1, "c1", "c2"));
    let mut replayed = Vec::new();
    wait_until(
        5,
        "all addresses are requested from the IPAM plugin again",
        || {
            replayed.extend(plugin.calls());
            bodies(&replayed, "IpamDriver.RequestAddress").len() == 3
        },
    );
    assert!(
        driver_calls(&replayed)
            .iter()
            .all(|m| *m == "GetCapabilities")
    );
    // The daemon is killed while it waits for the plugin's answer to a join.
    plugin.fake("NetworkDriver.Join", FakeAnswer::Hang);
    let joining = Background::start(&h1, "docker run --rm --network net busybox true");
    let mut calls = Vec::new();
    wait_until(10, "the plugin gets the join call", || {
        calls.extend(plugin.calls());
        !bodies(&calls, "NetworkDriver.Join").is_empty()
    });
    let unfinished = bodies(&calls, "NetworkDriver.Join")[0]["EndpointID"].clone();
    h1.kill_daemon().unwrap();
    drop(joining);
    plugin.answer_normally();
    h1.restart_daemon().unwrap();
    let mut calls = Vec::new();
    wait_until(10, "the unfinished endpoint is deleted", || {
        calls.extend(plugin.calls());
        let deleted = bodies(&calls, "NetworkDriver.DeleteEndpoint");
        deleted.iter().any(|body| body["EndpointID"] == unfinished)
    });
    assert!(can_ping(&h1, "c1", "c2"));
    wait_until(10, "the container with --rm is removed", || {
        h1.ok("docker ps -aq").lines().count() == 2
    });
    h1.ok("docker rm -f c1 c2 && docker network rm net");
    wait_until(5, "nothing is left on the host", || {
        footprint(&h1) == before
    });
    drop(plugin);
    lab.assert_clean();
}

#[lab::test(full)]
fn a_refused_network_leaves_the_subnet_to_its_owner() {
    let dir = tempfile::tempdir().unwrap();
    let (lab, h1) = lab_with_plugins(&dir);
    let plugin = Plugin::start(&h1, &plugin_dir(&dir), "ref");
    let create = "docker network create --subnet 10.78.1.0/24";
    h1.ok(&format!("{create} first"));
    for driver in [plugin.name.as_str(), "default"] {
        let output = h1.sh(&format!("{create} --ipam-driver {driver} second"));
        assert!(
            output.stderr.contains("overlap"),
            "{driver}: {}",
            output.stderr
        );
    }
    assert_eq!(h1.ok("ip route show 10.78.1.0/24").lines().count(), 1);
    assert_eq!(bodies(&plugin.calls(), "IpamDriver.ReleasePool").len(), 1);
    lab.assert_clean();
}

#[lab::test(full)]
fn an_ipam_plugin_is_not_asked_for_the_ipv6_gateway_of_a_lan() {
    if skip_on_docker("before 29, Docker asks for one") {
        return;
    }
    let dir = tempfile::tempdir().unwrap();
    let (lab, h1) = lab_with_plugins(&dir);
    let plugin = Plugin::start(&h1, &plugin_dir(&dir), "addresses");
    h1.ok(&format!(
        "docker network create -d macvlan -o parent=eth0 --ipam-driver {} --ipv4=false --ipv6 --subnet fd00:18::/64 lan",
        plugin.name
    ));
    h1.ok("docker network rm lan");
    plugin.wait_for("IpamDriver.ReleasePool", |_| true);
    let methods = plugin.methods();
    let is_about_an_address = |method: &String| method.ends_with("Address");
    assert!(!methods.iter().any(is_about_an_address), "{methods:?}");
    lab.assert_clean();
}

#[lab::test(full)]
fn a_restarted_ipam_plugin_learns_the_addresses_in_use_and_none_is_released() {
    if skip_on_docker("dockerd tells a restarted plugin nothing") {
        return;
    }
    let dir = tempfile::tempdir().unwrap();
    let (lab, h1) = lab_with_plugins(&dir);
    let plugin = Plugin::start(&h1, &plugin_dir(&dir), "ref");
    let name = plugin.name.clone();
    for (network, subnet) in [("front", "10.78.3.0/24"), ("back", "10.78.4.0/24")] {
        h1.ok(&format!(
            "docker network create --ipam-driver {name} --subnet {subnet} {network}"
        ));
    }
    run(&h1, "c1", "--network front");
    let used = address(&h1, "c1", "front");
    drop(plugin);

    // The new process begins with the same address again.
    let plugin = Plugin::start(&h1, &plugin_dir(&dir), "ref");
    run(&h1, "c2", "--network front");
    assert_ne!(address(&h1, "c2", "front"), used);
    assert!(can_ping(&h1, "c2", "c1"));
    let calls = plugin.calls();
    assert_eq!(bodies(&calls, "IpamDriver.RequestPool").len(), 2);
    let requests = bodies(&calls, "IpamDriver.RequestAddress");
    let wanted = Vec::from_iter(
        requests
            .iter()
            .map(|body| body["Address"].as_str().unwrap()),
    );
    let mut replayed = wanted[..3].to_vec();
    replayed.sort();
    assert_eq!(
        replayed,
        [&used, "10.78.3.254", "10.78.4.254"],
        "{wanted:?}"
    );

    let taken = json!({"Address": format!("{used}/24")});
    plugin.fake("IpamDriver.RequestAddress", FakeAnswer::Json(taken));
    let refused = h1.sh("docker run --rm --network front busybox true");
    assert!(
        refused
            .stderr
            .contains(&format!("ipam driver {name} keeps giving")),
        "{refused:?}"
    );
    let refused = h1.sh(&format!(
        "docker run --rm --network front --ip {used} busybox true"
    ));
    assert_ne!(refused.status, 0);
    let calls = [calls, plugin.calls()].concat();
    assert!(
        bodies(&calls, "IpamDriver.ReleaseAddress").is_empty(),
        "{calls:?}"
    );
    plugin.answer_normally();
    h1.ok("docker rm -f c1 c2 && docker network rm front back");
    drop(plugin);
    lab.assert_clean();
}

#[lab::test(full)]
fn a_pools_new_id_outlasts_the_daemon() {
    if skip_on_docker("dockerd tells a restarted plugin nothing") {
        return;
    }
    let dir = tempfile::tempdir().unwrap();
    let (lab, h1) = lab_with_plugins(&dir);
    let plugin = Plugin::start(&h1, &plugin_dir(&dir), "ref");
    h1.ok(&format!(
        "docker network create --ipam-driver {} --subnet 10.78.3.0/24 front",
        plugin.name
    ));
    drop(plugin);
    let plugin = Plugin::start(&h1, &plugin_dir(&dir), "ref");
    // The plugin finds its pools by such an id too.
    let new = "pool-pool-10.78.3.0/24";
    let answer = |method, body| plugin.fake(method, FakeAnswer::Json(body));
    answer(
        "IpamDriver.RequestPool",
        json!({"PoolID": new, "Pool": "10.78.3.0/24"}),
    );
    h1.ok("docker run --rm --network front busybox true");

    answer("IpamDriver.RequestPool", json!({"Error": "pool exists"}));
    h1.restart_daemon().unwrap();
    h1.ok("docker run --rm --network front busybox true");
    let calls = plugin.calls();
    let requests = bodies(&calls, "IpamDriver.RequestAddress");
    assert!(requests.len() >= 2);
    assert!(
        requests.iter().all(|body| body["PoolID"] == new),
        "{requests:?}"
    );
    h1.ok("docker network rm front");
    drop(plugin);
    lab.assert_clean();
}

#[lab::test(full)]
fn a_hanging_plugin_does_not_hold_up_the_daemons_start() {
    if skip_on_docker("dockerd waits for the plugin") {
        return;
    }
    let dir = tempfile::tempdir().unwrap();
    let (lab, h1) = lab_with_plugins(&dir);
    let plugin = Plugin::start(&h1, &plugin_dir(&dir), "ref");
    h1.ok(&format!(
        "docker network create --ipam-driver {} --subnet 10.78.3.0/24 front",
        plugin.name
    ));
    for name in ["c1", "c2", "c3"] {
        run(&h1, name, "--network front");
    }
    let pids = h1.ok("docker inspect -f '{{.State.Pid}}' c1 c2 c3 | xargs");
    h1.kill_daemon().unwrap();
    h1.ok(&format!(
        "kill -9 {pids}; for pid in {pids}; do while [ -e /proc/$pid ]; do sleep 0.1; done; done"
    ));
    plugin.fake("IpamDriver.ReleaseAddress", FakeAnswer::Hang);
    h1.start_daemon().unwrap();
    h1.ok("docker run --rm busybox true");
    // No call has run into its time limit yet.
    let log = std::fs::read_to_string(h1.log()).unwrap();
    assert!(!log.contains("cannot return an address"), "{log}");
    let calls = plugin.calls();
    let released = bodies(&calls, "IpamDriver.ReleaseAddress");
    let released = std::collections::BTreeSet::from_iter(
        released.iter().map(|body| body["Address"].to_string()),
    );
    assert_eq!(released.len(), 3, "{calls:?}");
    plugin.answer_normally();
    h1.ok("docker rm c1 c2 c3 && docker network rm front");
    drop(plugin);
    lab.assert_clean();
}

/// docker-net-dhcp takes only the IPAM driver `null`, names links after the host's bridge, and reads the API while it is called.
/// It renews leases in the namespace of the container's process, and gives them back through the link at `Leave`.
#[lab::test(full)]
fn a_dhcp_plugin_finds_what_it_expects() {
    let dir = tempfile::tempdir().unwrap();
    let (lab, h1) = lab_with_plugins(&dir);
    let plugin = Plugin::start(&h1, &plugin_dir(&dir), "dhcp");
    let (note, notes) = std::sync::mpsc::channel();
    let host = h1.clone();
    plugin.intercept(move |method, body, usual| {
        let mut answer = usual();
        match method {
            "NetworkDriver.CreateNetwork" => {
                host.ok("docker network ls");
                answer = Value::Null;
            }
            "NetworkDriver.Join" => {
                host.ok("docker network inspect office");
                answer["InterfaceName"]["DstPrefix"] = json!("br-office-lan");
                let (host, note) = (host.clone(), note.clone());
                std::thread::spawn(move || note.send(inspect(&host, "c1", "{{.State.Pid}}")));
                // The container is inspected while it starts.
                std::thread::sleep(Duration::from_secs(1));
            }
            "NetworkDriver.Leave" => {
                let endpoint = body["EndpointID"].as_str().unwrap();
                let link = host.ok(&format!("ip -o link show ra{endpoint:.8}"));
                note.send(link).unwrap();
            }
            "NetworkDriver.DeleteNetwork" => answer = json!({"Err": "no such network"}),
            _ => {}
        }
        FakeAnswer::Json(answer)
    });
    h1.ok(&format!(
        "docker network create -d {} --ipam-driver null office",
        plugin.name
    ));
    let created = &plugin.bodies("NetworkDriver.CreateNetwork")[0];
    assert_eq!(
        created["IPv4Data"],
        json!([{"AddressSpace": "null", "Pool": "0.0.0.0/0"}])
    );

    run(&h1, "c1", "--network office");
    assert_eq!(notes.recv().unwrap(), inspect(&h1, "c1", "{{.State.Pid}}"));
    let addresses = h1.ok("docker exec c1 ip -o addr show br-office-lan0");
    assert!(addresses.contains("10.99.0.2/24"), "{addresses}");
    h1.ok("docker rm -f c1");
    let link = notes.recv().unwrap();
    assert!(
        link.contains("LOWER_UP") && link.contains("link-netns"),
        "{link}"
    );
    h1.ok("docker network rm office");
    lab.assert_clean();
}
