//! Driver options of bridge networks: gateway modes, trusted interfaces, source addresses, interface names and sysctls.

use crate::common::container::{address, can_ping, inspect, run};
use crate::common::error_table::{assert_errors, row};
use crate::common::http_service::{client_address_seen, start_client_address_server};
use crate::common::{
    Shell as _, TestLab, connect, eventually_eq, skip_on_docker, skip_part_on_docker,
};
use lab::Host;

const MODE: &str = "-o com.docker.network.bridge.gateway_mode_ipv4";

/// Runs a container that answers on ports 80 and 81.
fn serve(host: &Host, name: &str, options: &str) {
    run(host, name, options);
    for port in [80, 81] {
        host.ok(&format!(
            "docker exec -d {name} nc -ll -p {port} -e echo {name}"
        ));
    }
}

fn answers(from: &Host, to: &str) -> bool {
    !connect(from, to).is_empty()
}

/// The address that a server on another host sees for the container.
fn seen_as(host: &Host, container: &str, server: &Host) -> String {
    let prefix = format!("docker exec {container}");
    client_address_seen(host, &prefix, &server.addr.to_string(), 7000)
}

#[lab::test(full)]
fn gateway_modes_decide_what_is_reachable_and_translated() {
    if skip_on_docker("Docker 20.10 has no gateway modes") {
        return;
    }
    let lab = TestLab::new(&[2]);
    let [h1, h2] = lab.hosts();
    let _server = start_client_address_server(&h2);
    let trusted = "-o com.docker.network.bridge.trusted_host_interfaces=lo:eth0";
    for (i, (name, options)) in [
        ("nat", ""),
        ("routed", &format!("{MODE}=routed") as &str),
        ("open", &format!("{MODE}=nat-unprotected")),
        ("trusting", trusted),
        (
            "closed",
            "-o com.docker.network.bridge.enable_ip_masquerade=false",
        ),
    ]
    .into_iter()
    .enumerate()
    {
        let subnet = format!("10.8{i}.0.0/24");
        h1.ok(&format!(
            "docker network create --subnet {subnet} {options} {name}"
        ));
        h2.ok(&format!("ip route add {subnet} via {}", h1.addr));
        serve(
            &h1,
            &format!("c-{name}"),
            &format!("--network {name} -p 808{i}:80"),
        );
    }
    let at = |name: &str| address(&h1, &format!("c-{name}"), name);
    // Another host has a route to the containers. Does it reach the published port, another port, a ping?
    eventually_eq(10, true, || answers(&h2, &format!("{} 80", at("routed"))));
    let direct = |name: &str| {
        let ip = at(name);
        let echo = h2.sh(&format!("ping -q -c1 -W0.5 {ip}")).status == 0;
        [
            answers(&h2, &format!("{ip} 80")),
            answers(&h2, &format!("{ip} 81")),
            echo,
        ]
    };
    assert_eq!(direct("nat"), [false, false, false]);
    assert_eq!(direct("routed"), [true, false, true]);
    assert_eq!(direct("open"), [true, true, true]);
    assert_eq!(direct("trusting"), [true, false, false]);
    // Through the host's address: routed networks have no port there.
    let through = |i: u16| answers(&h2, &format!("{} {}", h1.addr, 8080 + i));
    assert_eq!([0, 1, 2, 3].map(through), [true, false, true, true]);
    // Other networks of the host are isolated, except for published ports of routed networks.
    let between = |to: &str| {
        let line = format!("docker exec c-nat nc -w1 {} 80 </dev/null", at(to));
        !h1.sh(&line).stdout.is_empty()
    };
    assert_eq!(
        ["routed", "open", "trusting"].map(between),
        [true, false, false]
    );
    // A routed network opens only the ports of containers whose gateway it is.
    let reaches = |priority: i8| {
        h1.ok(&format!(
            "docker network connect --gw-priority={priority} routed c-trusting"
        ));
        let is_open = answers(&h2, &format!("{} 80", address(&h1, "c-trusting", "routed")));
        h1.ok("docker network disconnect routed c-trusting");
        is_open
    };
    assert_eq!([-1, 1].map(reaches), [false, true]);
    // Source addresses of outgoing connections.
    eventually_eq(10, h1.addr.to_string(), || seen_as(&h1, "c-nat", &h2));
    assert_eq!(seen_as(&h1, "c-open", &h2), h1.addr.to_string());
    assert_eq!(seen_as(&h1, "c-routed", &h2), at("routed"));
    assert_eq!(seen_as(&h1, "c-closed", &h2), at("closed"));
    assert_eq!(
        inspect(&h1, "c-routed", "{{json .NetworkSettings.Ports}}"),
        r#"{"80/tcp":[{"HostIp":"0.0.0.0","HostPort":""},{"HostIp":"::","HostPort":"8081"}]}"#
    );
    lab.assert_clean();
}

#[lab::test(full)]
fn source_address_isolated_mode_and_interface_options() {
    let lab = TestLab::new(&[2]);
    let [h1, h2] = lab.hosts();
    let _server = start_client_address_server(&h2);
    let second = "198.18.1.77";
    h1.ok(&format!("ip addr add {second}/32 dev eth0"));
    if !skip_part_on_docker() {
        h1.ok(&format!("docker network create --subnet 10.81.0.0/24 -o com.docker.network.host_ipv4={second} source"));
        run(&h1, "source", "--network source");
        h2.ok(&format!("ip route add {second}/32 via {}", h1.addr));
        eventually_eq(10, second.to_string(), || seen_as(&h1, "source", &h2));
        h1.ok(&format!("docker network create --internal --subnet 10.82.0.0/24 {MODE}=isolated -o com.docker.network.bridge.name=br-iso iso"));
        run(&h1, "iso1", "--network iso");
        run(&h1, "iso2", "--network iso");
        assert_eq!(h1.ok("ip -o addr show dev br-iso"), "");
        // There is no gateway, so the first container gets the lowest address.
        assert_eq!(address(&h1, "iso1", "iso"), "10.82.0.1");
        assert!(can_ping(&h1, "iso1", "iso2"));
        assert_eq!(
            h1.ok("docker exec iso1 ip route"),
            "10.82.0.0/24 dev eth0 scope link  src 10.82.0.1"
        );
    }
    h1.ok("docker network create --subnet 10.83.0.0/24 -o com.docker.network.bridge.inhibit_ipv4=true -o com.docker.network.bridge.name=br-none none4");
    assert_eq!(h1.ok("ip -4 -o addr show dev br-none"), "");
    // Names, sysctls and link-local addresses of container interfaces.
    h1.ok("docker network create --subnet 10.84.0.0/24 -o com.docker.network.container_iface_prefix=lan pre");
    run(&h1, "c1", "--network pre");
    assert_eq!(
        h1.ok("docker exec c1 ls /sys/class/net | tr '\\n' ' '"),
        "lan0 lo"
    );
    if !skip_part_on_docker() {
        let sysctl = "com.docker.network.endpoint.sysctls=net.ipv4.conf.IFNAME.log_martians=1";
        h1.ok(&format!("docker network create --subnet 10.85.0.0/24 own && docker network connect --driver-opt {sysctl} --driver-opt com.docker.network.endpoint.ifname=up9 --link-local-ip 169.254.7.7 own c1"));
        assert_eq!(
            h1.ok("docker exec c1 cat /proc/sys/net/ipv4/conf/up9/log_martians"),
            "1"
        );
        let addresses = h1.ok("docker exec c1 ip -4 -o addr show up9");
        assert!(
            addresses.contains("169.254.7.7/16") && addresses.contains("10.85.0.2/24"),
            "{addresses}"
        );
        assert_errors(
            &h1,
            &[
                row(
                    "docker network create -o com.docker.network.bridge.gateway_mode_ipv4=isolated x",
                    1,
                    "gateway mode 'isolated' can only be used for an internal network",
                ),
                row(
                    "docker network create -o com.docker.network.bridge.gateway_mode_ipv4=x x",
                    1,
                    "failed to parse com.docker.network.bridge.gateway_mode_ipv4 value: x (unknown gateway mode x)",
                ),
                row(
                    "docker network create -o com.docker.network.driver.mtu=x x",
                    1,
                    "failed to parse com.docker.network.driver.mtu value: x (strconv.Atoi: parsing \"x\": invalid syntax)",
                ),
                row(
                    "docker network create -o com.docker.network.bridge.name=br-iso x",
                    1,
                    "cannot create network <id> (br-iso): conflicts with network <id> (br-iso): networks have same bridge name",
                ),
                row(
                    "docker network create --subnet 10.86.0.0/24 --subnet 10.87.0.0/24 x",
                    1,
                    "bridge driver doesn't support multiple subnets",
                ),
                row(
                    "docker network connect --driver-opt com.docker.network.endpoint.sysctls=net.ipv4.conf.eth0.x=1 none4 c1",
                    1,
                    "invalid endpoint settings:\ninvalid sysctl \"net.ipv4.conf.eth0.x=1\" in com.docker.network.endpoint.sysctls: want net.<family>.<table>.IFNAME.<key>=<value>",
                ),
                row(
                    "docker network connect --link-local-ip 1.2.3 none4 c1",
                    1,
                    "invalid endpoint settings:\ninvalid link-local IP address: 1.2.3",
                ),
            ],
        );
    }
    lab.assert_clean();
}

#[lab::test(full)]
fn default_route_uses_the_network_with_the_highest_gateway_priority() {
    let lab = TestLab::new(&[1]);
    let [h1] = lab.hosts();
    for (i, name) in ["a", "b", "c"].iter().enumerate() {
        h1.ok(&format!(
            "docker network create --subnet 10.9{i}.0.0/24 {name}"
        ));
    }
    run(&h1, "c1", "--network b");
    let gateway = || {
        let route = h1.ok("docker exec c1 ip route show default");
        route.split(' ').nth(2).unwrap_or_default().to_string()
    };
    assert_eq!(gateway(), "10.91.0.1");
    if !skip_part_on_docker() {
        h1.ok("docker network connect --gw-priority 1 c c1");
        assert_eq!(gateway(), "10.92.0.1");
        h1.ok("docker network connect a c1");
        assert_eq!(gateway(), "10.92.0.1");
        h1.ok("docker network disconnect c c1");
        run(
            &h1,
            "c2",
            "--network a --network name=c,gw-priority=5 --network b",
        );
        let route = h1.ok("docker exec c2 ip route show default");
        assert!(route.starts_with("default via 10.92.0.1 "), "{route}");
    } else {
        h1.ok("docker network connect a c1");
    }
    // With equal priorities the first network by name is used.
    assert_eq!(gateway(), "10.90.0.1");
    lab.assert_clean();
}

/// The example from Docker's description of the container network model.
#[lab::test(full)]
fn container_on_two_networks_reaches_both_without_joining_them() {
    let lab = TestLab::new(&[1]);
    let [h1] = lab.hosts();
    h1.ok("docker network create frontend && docker network create backend");
    run(&h1, "con1", "--network frontend");
    run(&h1, "con2", "--network frontend");
    run(&h1, "con3", "--network backend");
    h1.ok("docker network connect backend con2");
    let (one, three) = (
        address(&h1, "con1", "frontend"),
        address(&h1, "con3", "backend"),
    );
    let (front, back) = (
        address(&h1, "con2", "frontend"),
        address(&h1, "con2", "backend"),
    );
    for there in ["con1", "con3"] {
        assert!(
            can_ping(&h1, "con2", there) && can_ping(&h1, there, "con2"),
            "{there}"
        );
    }
    for (from, to) in [
        ("con1", &three),
        ("con3", &one),
        ("con1", &back),
        ("con3", &front),
    ] {
        assert!(!can_ping(&h1, from, to), "{from} to {to}");
    }
    h1.ok("docker network disconnect backend con2");
    assert!(!can_ping(&h1, "con2", &three) && can_ping(&h1, "con2", "con1"));
    lab.assert_clean();
}
