//! A swarm, a key-value store and a mesh answer `docker network create -d overlay` alike.

use lab::Host;

use crate::common::etcd::Etcd;
use crate::common::mesh::{PASSWORD, mesh_flags};
use crate::common::{
    Differences, Shell as _, TestLab, skip_on_docker, start_daemon, swarm_init, wait_until,
};

const VNIS: &str = "com.docker.network.driver.overlay.vxlanid_list";
/// Leaves 10.128.0.0/16 of the default pool.
const EXCLUDED: [&str; 8] = [
    "10.0.0.0/9",
    "10.129.0.0/16",
    "10.130.0.0/15",
    "10.132.0.0/14",
    "10.136.0.0/13",
    "10.144.0.0/12",
    "10.160.0.0/11",
    "10.192.0.0/10",
];

/// Options, and the network as [`create`] describes it or the end of the error. `-o VNIS` is the
/// driver option. The rows run in order, and their networks stay.
const REQUESTS: &[(&str, &str)] = &[
    ("", "default4 +1; 1 VNI"),
    ("--ipv6", "default4 +1, default6 +1; 1 VNI"),
    ("--ipv6 --ipv4=false", "default6 +1; 1 VNI"),
    ("--subnet 0.0.0.0/0", "default4 +1; 1 VNI"),
    (
        "--subnet 0.0.0.0/24 --gateway 0.0.0.1",
        "it cannot have an ip-range, a gateway or auxiliary addresses",
    ),
    ("--subnet 10.1.0.0/24", "10.1.0.0/24 10.1.0.1; 1 VNI"),
    (
        "--subnet 10.1.0.0/16",
        "Pool overlaps with other one on this address space",
    ),
    (
        "--subnet 10.2.0.0/24 --subnet 10.3.0.0/24",
        "10.2.0.0/24 10.2.0.1, 10.3.0.0/24 10.3.0.1; 2 VNI",
    ),
    (
        "--ipv6 --subnet fd61::/64",
        "default4 +1, fd61::/64 fd61::1; 1 VNI",
    ),
    (
        "--ipv6 --subnet fd62::/64 --subnet 10.4.0.0/24 --subnet 10.5.0.0/24",
        "10.4.0.0/24 10.4.0.1, 10.5.0.0/24 10.5.0.1, fd62::/64 fd62::1; 1 VNI",
    ),
    (
        "--subnet fd63::/64",
        "default4 +1, fd63::/64 fd63::1; 1 VNI",
    ),
    (
        "--ipv6 --ipv4=false --subnet 10.6.0.0/24",
        "IPv4 is disabled, and 10.6.0.0/24 is a subnet of it",
    ),
    (
        "--subnet 10.6.0.0/24 --ip-range 10.6.0.128/25",
        "10.6.0.0/24 10.6.0.128 10.6.0.128/25; 1 VNI",
    ),
    (
        "--subnet 10.7.0.0/24 --gateway 10.7.0.254",
        "10.7.0.0/24 10.7.0.254; 1 VNI",
    ),
    (
        "--subnet 10.8.0.0/24 --aux-address router=10.8.0.1",
        "10.8.0.0/24 10.8.0.2 10.8.0.1; 1 VNI",
    ),
    (
        "--subnet 10.9.0.0/24 --gateway 10.9.0.9 --aux-address router=10.9.0.9",
        "gateway of 10.9.0.0/24: Address already in use",
    ),
    (
        "--ipam-driver other",
        "plugin other not supported: networks that hosts share need the default IPAM driver",
    ),
    ("-o VNIS=77", "default4 +1; VNI 77"),
    (
        "-o VNIS=77 --subnet 10.9.0.0/24",
        "could not assign vxlan id 77 to pool 10.9.0.0/24: it is in use",
    ),
    ("-o VNIS=0", "invalid vxlan id value \"0\" passed"),
    (
        "-o VNIS=16777216",
        "invalid vxlan id value \"16777216\" passed",
    ),
    // The refused requests have left this subnet free.
    ("--subnet 10.9.0.0/24", "10.9.0.0/24 10.9.0.1; 1 VNI"),
];

#[lab::test(full)]
fn all_control_planes_plan_networks_alike() {
    if skip_on_docker("Docker has no mesh and no --exclude-subnet") {
        return;
    }
    let lab = TestLab::without_daemons(&[3]);
    let [swarm, store, mesh] = lab.hosts();
    let etcd = Etcd::start(&store);
    let store_flags = [
        format!("--cluster-store=etcd://{}:2379/lab", store.addr),
        "--cluster-advertise=eth0:2376".into(),
    ];
    let mesh_flags = mesh_flags(&mesh, &mesh, PASSWORD);
    let excluded = EXCLUDED.map(|subnet| format!("--exclude-subnet={subnet}"));
    let planes = [
        ("swarm", &swarm, &[][..]),
        ("store", &store, &store_flags),
        ("mesh", &mesh, &mesh_flags),
    ];
    let mut differences = Differences::default();
    for (plane, host, flags) in planes {
        let flags: Vec<_> = flags.iter().chain(&excluded).map(String::as_str).collect();
        // A route that covers the whole pool does not keep networks from being created.
        host.ok("ip route add 10.0.0.0/8 dev eth0");
        start_daemon(host, &flags);
        if plane == "swarm" {
            let refused =
                host.sh("docker swarm init --advertise-addr eth0 --default-addr-pool 10.0.0.0/16");
            let names_cause = refused.stderr.contains("--exclude-subnet");
            differences.compare("excluded pool", "true", &names_cause.to_string());
            host.sh("docker swarm leave --force");
            swarm_init(host);
            differences.compare("ingress", "default4 +1; 1 VNI", &describe(host, "ingress"));
        }
        for (n, (options, expected)) in REQUESTS.iter().enumerate() {
            let mut expected = expected;
            if plane == "swarm" && options.starts_with("--ipam-driver") {
                expected = &"plugin \"other\" not found";
            }
            let actual = create(host, &format!("n{n}"), options);
            let actual = actual.unwrap_or_else(|error| {
                let is_expected = error.ends_with(expected);
                if is_expected {
                    (*expected).into()
                } else {
                    error
                }
            });
            differences.compare(&format!("{plane}: {options}"), expected, &actual);
        }
    }
    differences.assert_none();
    swarm.ok("docker swarm leave --force");
    for host in [&store, &mesh] {
        host.ok("docker network prune -f");
    }
    drop(etcd);
    lab.assert_clean();
}

fn create(host: &Host, name: &str, options: &str) -> Result<String, String> {
    let options = options.replace("VNIS", VNIS);
    let output = host.sh(&format!(
        "docker network create -d overlay {options} {name}"
    ));
    if output.status != 0 {
        return Err(output.stderr.trim().to_owned());
    }
    Ok(describe(host, name))
}

/// Describes each subnet with its gateway, range and auxiliary address, and then the VNIs. What the
/// control planes choose differently is left out: `default4 +1` is an allowed subnet of the default
/// pool with its first address as the gateway.
fn describe(host: &Host, name: &str) -> String {
    let mut network = serde_json::Value::Null;
    wait_until(10, "the network is allocated", || {
        network = host.json(&format!("docker network inspect {name}"))[0].take();
        network["IPAM"]["Config"][0].is_object()
    });
    let configs = network["IPAM"]["Config"].as_array().unwrap();
    let mut subnets: Vec<_> = configs.iter().map(describe_subnet).collect();
    // The CLI sends subnets in any order.
    subnets.sort();
    let list = network["Options"][VNIS].as_str().unwrap();
    let vnis: Vec<u32> = list.split(',').map(|vni| vni.parse().unwrap()).collect();
    if vnis.iter().all(|vni| *vni >= 4096) {
        format!("{}; {} VNI", subnets.join(", "), vnis.len())
    } else {
        format!("{}; VNI {list}", subnets.join(", "))
    }
}

fn describe_subnet(config: &serde_json::Value) -> String {
    let fields = [
        "/Subnet",
        "/Gateway",
        "/IPRange",
        "/AuxiliaryAddresses/router",
    ];
    let fields = fields.map(|field| config.pointer(field).and_then(|value| value.as_str()));
    let fields: Vec<_> = fields.into_iter().flatten().collect();
    let first = |subnet: &str| match subnet.split_once('/').unwrap().0 {
        v6 if v6.ends_with("::") => format!("{v6}1"),
        v4 => format!("{}1", v4.trim_suffix('0')),
    };
    match fields[..] {
        [subnet, gateway] if gateway != first(subnet) => fields.join(" "),
        [subnet, _] if subnet.starts_with("10.128.") => "default4 +1".into(),
        // Longer than the prefixes in the table.
        [subnet, _] if subnet.starts_with("fd") && subnet.len() > 10 => "default6 +1".into(),
        _ => fields.join(" "),
    }
}
