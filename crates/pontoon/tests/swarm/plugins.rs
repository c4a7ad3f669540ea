//! Volume, network and IPAM plugins in a swarm.

use std::collections::BTreeSet;
use std::path::PathBuf;

use lab::Host;
use serde_json::json;

use crate::common::background::Background;
use crate::common::container::{address, can_ping, resolve, run};
use crate::common::plugin::{FakeAnswer, Plugin};
use crate::common::swarm::{
    CREATE_SERVICE, remove_network, swarm_join_as, task_on, virtual_ips, wait_for_replicas,
};
use crate::common::{
    Shell as _, TestLab, binary, eventually_eq, share_busybox, skip_on_docker, start_daemon,
    swarm_init, wait_for_listener, wait_until,
};

const TIMEOUT: u64 = 60;

fn plugin_dir(host: &Host) -> PathBuf {
    host.dir().join("plugins")
}

fn endpoint(host: &Host) -> String {
    format!("unix://{}/all.sock", host.dir().display())
}

/// A swarm whose hosts have separate plugin directories. h1 leads, and the others have this role.
fn swarm<const N: usize>(role: &str) -> Option<(TestLab, [Host; N])> {
    if skip_on_docker("all of dockerd's hosts would share one plugin directory") {
        return None;
    }
    let lab = TestLab::without_daemons(&[N]);
    let hosts: [Host; N] = lab.hosts();
    for host in &hosts {
        std::fs::create_dir_all(plugin_dir(host)).unwrap();
        let dir = plugin_dir(host).display().to_string();
        start_daemon(
            host,
            &["--plugin-dir", &dir, "--swarm-endpoint", &endpoint(host)],
        );
    }
    share_busybox(&hosts);
    swarm_init(&hosts[0]);
    for host in &hosts[1..] {
        swarm_join_as(role, host, &hosts[0]);
    }
    Some((lab, hosts))
}

fn create_service(manager: &Host, name: &str, options: &str) {
    manager.ok(&format!(
        "{CREATE_SERVICE} --name {name} {options} busybox sleep 1d"
    ));
}

#[track_caller]
fn wait_for_error(manager: &Host, service: &str, expected: &str) {
    let line = format!(
        "docker service ps --no-trunc -f desired-state=running --format '{{{{.Error}}}}' {service}"
    );
    eventually_eq(TIMEOUT, expected.to_owned(), || {
        let errors = manager.ok(&line);
        if errors.contains(expected) {
            return expected.to_owned();
        }
        errors
    });
}

fn wait_for_task(host: &Host, service: &str) -> String {
    let line = format!("docker ps -q -f label=com.docker.swarm.service.name={service}");
    wait_until(TIMEOUT, "the task runs", || !host.ok(&line).is_empty());
    task_on(host, service)
}

fn announces(manager: &Host, node: &Host, plugin: &str) -> bool {
    let template = "{{range .Description.Engine.Plugins}}{{.Type}}/{{.Name}} {{end}}";
    let all = manager.ok(&format!(
        "docker node inspect -f '{template}' {}",
        node.name
    ));
    all.split(' ').any(|one| one == plugin)
}

#[track_caller]
fn assert_refused(host: &Host, line: &str, expected: &str) {
    let output = host.sh(line);
    assert!(
        output.status != 0 && output.stderr.contains(expected),
        "{line}: {}",
        output.stderr
    );
}

fn wait_for_ping(host: &Host, container: &str, target: &str) {
    wait_until(TIMEOUT, &format!("{target} answers"), || {
        can_ping(host, container, target)
    });
}

/// Makes `new` the leader by demoting `old`, and then makes that a manager again.
fn hand_over(old: &Host, new: &Host) {
    let done = |line: String| wait_until(TIMEOUT, &line, || new.sh(&line).status == 0);
    done(format!("docker node demote {}", old.name));
    wait_until(TIMEOUT, "the old leader is a worker", || {
        old.ok("docker info -f '{{.Swarm.ControlAvailable}}'") == "false"
    });
    done(format!("docker node promote {}", old.name));
    eventually_eq(TIMEOUT, "Reachable".to_owned(), || {
        let line = "docker node ls --format '{{.ManagerStatus}}' -f name=";
        let status = old.sh(&format!("{line}{}", old.name));
        status.stdout.trim().to_owned()
    });
}

#[lab::test(full)]
fn tasks_and_containers_go_where_their_plugins_are() {
    let Some((lab, [h1, h2])) = swarm("worker") else {
        return;
    };
    // A plugin that does not say what it is delays no other.
    let silent = Plugin::start_with(&h2, &plugin_dir(&h2), "silent", |plugin| {
        plugin.fake("Plugin.Activate", FakeAnswer::Hang);
    });
    let name = format!("nas{}", std::process::id());
    let mount = format!("--mount src=data,dst=/data,volume-driver={name}");
    create_service(&h1, "db", &mount);
    create_service(&h1, "loud", "--log-driver journal9");
    let missing = "no suitable node (missing plugin on 2 nodes: ";
    wait_for_error(&h1, "db", &format!("{missing}volume driver {name})"));
    wait_for_error(&h1, "loud", &format!("{missing}log driver journal9)"));

    let second = Plugin::start(&h2, &plugin_dir(&h2), "nas");
    let task = wait_for_task(&h2, "db");
    h2.ok(&format!("docker exec {task} sh -c 'echo one >/data/f'"));
    assert_eq!(
        h2.ok(&format!("cat {}/plugin-volumes/data/f", h2.dir().display())),
        "one"
    );

    let all = format!("docker -H {}", endpoint(&h1));
    h1.ok(&format!("{all} volume create -d {name} made"));
    assert!(h2.dir().join("plugin-volumes/made").exists());
    // h1 has less to do, and would come first.
    h1.ok(&format!(
        "{all} run --rm --volume-driver {name} -v new:/v busybox touch /v/f"
    ));
    assert!(h2.dir().join("plugin-volumes/new/f").exists());

    // The plugin's scope is global, so the task does not wait for its previous node.
    let first = Plugin::start(&h1, &plugin_dir(&h1), "nas");
    h1.ok("docker node update --availability drain h2");
    wait_for_task(&h1, "db");
    assert!(first.methods().contains(&"VolumeDriver.Mount".to_owned()));
    second.wait_for("VolumeDriver.Unmount", |body| body["Name"] == "data");

    h1.ok("docker service rm db loud");
    for host in [&h1, &h2] {
        eventually_eq(TIMEOUT, String::new(), || host.ok("docker ps -aq"));
    }
    h1.ok("docker volume rm data");
    h2.ok("docker volume rm data made new");
    let announced = format!("Volume/{name}");
    assert!(announces(&h1, &h2, &announced));
    drop(second);
    wait_until(TIMEOUT, "h2 no longer announces the plugin", || {
        !announces(&h1, &h2, &announced)
    });
    drop((first, silent));
    lab.assert_clean();
}

#[lab::test(full)]
fn rclone_volume_follows_its_task_to_another_node() {
    let Some((lab, [h1, h2])) = swarm("worker") else {
        return;
    };
    if !std::path::Path::new("/dev/fuse").exists() {
        return lab::skip("this kernel has no FUSE");
    }
    let rclone = |host: &Host, arguments: String| {
        let dir = host.dir().display().to_string();
        let files = format!(
            "--config {dir}/rclone.conf --cache-dir {dir}/rclone-cache --log-file {dir}/rclone.log"
        );
        Background::start(host, &format!("rclone serve {arguments} {files}"))
    };
    let served = h1.dir().join("served");
    std::fs::create_dir(&served).unwrap();
    let server = rclone(&h1, format!("webdav {} --addr :8081", served.display()));
    wait_for_listener(&h1, 8081);
    let plugin = |host: &Host| {
        let dir = host.dir().display().to_string();
        let socket = format!("--socket-addr {dir}/plugins/rclone.sock --no-spec");
        rclone(host, format!("docker --base-dir {dir}/rclone {socket}"))
    };
    let second = plugin(&h2);
    let stack = json!({
        "services": {"log": {
            "image": "busybox",
            "hostname": "{{.Node.Hostname}}",
            "command": ["sh", "-c", "old=$$(cat /data/nodes); echo $$old $$(hostname) >/data/nodes; exec sleep 1d"],
            "stop_grace_period": "0s",
            "volumes": ["data:/data"],
        }},
        "volumes": {"data": {
            "driver": "rclone",
            "driver_opts": {"type": "webdav", "webdav-url": format!("http://{}:8081", h1.addr)},
        }},
        "version": "3.8",
    });
    let file = h1.dir().join("stack.yml");
    std::fs::write(&file, stack.to_string()).unwrap();
    h1.ok(&format!(
        "docker stack deploy --resolve-image never -c {} app",
        file.display()
    ));
    let nodes = || std::fs::read_to_string(served.join("nodes")).unwrap_or_default();
    eventually_eq(TIMEOUT, "h2\n".to_owned(), nodes);
    let mounts = |host: &Host| {
        let path = host.dir().join("rclone/app_data");
        host.sh(&format!("grep -c ' {} ' /proc/mounts", path.display()))
            .stdout
    };
    assert_eq!(mounts(&h2), "1\n");

    h1.ok("docker node update --availability drain h2");
    wait_for_error(
        &h1,
        "app_log",
        "missing plugin on 1 node: volume driver rclone",
    );
    let first = plugin(&h1);
    eventually_eq(TIMEOUT, "h2 h1\n".to_owned(), nodes);
    eventually_eq(TIMEOUT, "0\n".to_owned(), || mounts(&h2));

    h1.ok("docker stack rm app");
    for host in [&h1, &h2] {
        eventually_eq(TIMEOUT, String::new(), || host.ok("docker ps -aq"));
        host.ok("docker volume rm app_data");
        assert_eq!(mounts(host), "0\n");
    }
    assert_eq!(nodes(), "h2 h1\n");
    drop((first, second, server));
    lab.assert_clean();
}

#[lab::test(full)]
fn global_network_and_ipam_plugin_outlasts_leaders_and_daemons() {
    let Some((lab, hosts)) = swarm("manager") else {
        return;
    };
    let [h1, h2] = &hosts;
    let start = |host: &Host| Plugin::start_global(host, &plugin_dir(host), "fabric", &hosts);
    let (first, second) = (start(h1), start(h2));
    let name = first.name.clone();
    h1.ok(&format!(
        "docker network create -d {name} --scope global -o vni=5 own"
    ));
    assert_eq!(
        h1.ok("docker network inspect -f '{{.Scope}}' own"),
        "global"
    );
    h1.ok("docker run --rm --network own busybox true && docker network rm own");
    first.calls();
    let id = h2.ok(&format!(
        "docker network create -d {name} -o colour=red --ipam-driver {name} --ipam-opt floor=7 --attachable net"
    ));
    let allocated = first.wait_for("NetworkDriver.AllocateNetwork", |_| true);
    assert_eq!(allocated["NetworkID"], id);
    assert_eq!(allocated["Options"], json!({"colour": "red"}));
    assert_eq!(allocated["IPv4Data"][0]["Gateway"], "10.77.0.254/16");
    let pool = first.wait_for("IpamDriver.RequestPool", |_| true);
    assert_eq!(pool["AddressSpace"], "there");
    assert_eq!(pool["Options"], json!({"floor": "7"}));
    assert_eq!(
        h1.ok("docker network inspect -f '{{.Scope}} {{.IPAM.Driver}} {{.Options}}' net"),
        format!("swarm {name} map[colour:red vni:4711]")
    );

    create_service(h1, "web", "--mode global --network net");
    let tasks = hosts.each_ref().map(|host| wait_for_task(host, "web"));
    let addresses = [address(h1, &tasks[0], "net"), address(h2, &tasks[1], "net")];
    let created = second.wait_for("NetworkDriver.CreateNetwork", |_| true);
    assert_eq!(created["NetworkID"], id);
    assert_eq!(
        created["Options"]["com.docker.network.generic"]["vni"],
        "4711"
    );
    run(h2, "alone", "--network net --ip 10.77.0.9");
    first.wait_for("IpamDriver.RequestAddress", |body| {
        body["Address"] == "10.77.0.9"
    });
    wait_for_ping(h1, &tasks[0], "alone");
    eventually_eq(TIMEOUT, BTreeSet::from(addresses.clone()), || {
        resolve(h2, "alone", "web")
    });
    assert!(second.bodies("IpamDriver.RequestAddress").is_empty());
    h2.ok("docker rm -f alone");
    first.wait_for("IpamDriver.ReleaseAddress", |body| {
        body["Address"] == "10.77.0.9"
    });
    let fixed = "--network name=net,driver-opt=pontoon.ip=10.77.0.8 busybox true";
    assert_refused(
        h1,
        &format!("{CREATE_SERVICE} {fixed}"),
        "chooses the addresses",
    );

    // The new leader's plugin counts from the same address as the first, so it offers some that are in use.
    hand_over(h1, h2);
    second.wait_for("NetworkDriver.AllocateNetwork", |body| {
        body["Options"]["vni"] == "4711"
    });
    for address in &addresses {
        second.wait_for("IpamDriver.RequestAddress", |body| {
            body["Address"] == *address
        });
    }
    h1.restart_daemon().unwrap();
    create_service(h2, "late", "--network net --constraint node.hostname==h1");
    let late = wait_for_task(h1, "late");
    let mut all = BTreeSet::from(addresses.clone());
    all.insert(address(h1, &late, "net"));
    for service in ["web", "late"] {
        all.insert(virtual_ips(h2, service)[0].replace("/16", ""));
    }
    assert_eq!(all.len(), 5, "{all:?}");
    wait_for_ping(h2, &tasks[1], "late");
    assert!(can_ping(h1, &tasks[0], &addresses[1]));
    assert_eq!(first.bodies("NetworkDriver.CreateNetwork").len(), 1);

    // A node removes the network also if its plugin fails at first.
    first.fake("NetworkDriver.DeleteNetwork", FakeAnswer::Close);
    h2.ok("docker service rm web late");
    first.wait_for("NetworkDriver.DeleteNetwork", |_| true);
    first.answer_normally();
    remove_network(TIMEOUT, h2, "net");
    second.wait_for("NetworkDriver.FreeNetwork", |body| body["NetworkID"] == id);
    all.insert("10.77.0.254".into());
    let released = second.bodies("IpamDriver.ReleaseAddress");
    let released = released
        .iter()
        .map(|body| body["Address"].as_str().unwrap().to_owned());
    assert_eq!(BTreeSet::from_iter(released), all);
    assert_eq!(second.bodies("IpamDriver.ReleasePool").len(), 1);
    for host in &hosts {
        eventually_eq(TIMEOUT, String::new(), || {
            host.ok(&format!("ip -o link | grep rb{id:.8} || true"))
        });
    }
    lab.assert_clean();
}

#[lab::test(full)]
fn local_plugin_that_connects_hosts_shares_names_and_replaces_a_leftover_network() {
    let Some((lab, hosts)) = swarm("worker") else {
        return;
    };
    let [h1, h2] = &hosts;
    let plugins = hosts.each_ref().map(|host| {
        Plugin::start_with(host, &plugin_dir(host), "lan", |plugin| {
            plugin.connect(&hosts);
            let capabilities = json!({"Scope": "local", "ConnectivityScope": "global"});
            plugin.fake(
                "NetworkDriver.GetCapabilities",
                FakeAnswer::Json(capabilities),
            );
        })
    });
    for (host, range) in [(h1, 64), (h2, 128)] {
        host.ok(&format!(
            "docker network create --config-only -o vni=7 --subnet 10.48.0.0/24 --ip-range 10.48.0.{range}/26 part"
        ));
    }
    let deploy = || {
        let name = &plugins[0].name;
        h1.ok(&format!(
            "docker network create -d {name} --scope swarm --config-from part net"
        ));
        create_service(h1, "near", "--network net --constraint node.hostname==h1");
        create_service(h1, "far", "--network net --constraint node.hostname==h2");
        wait_for_ping(h1, &wait_for_task(h1, "near"), "far");
    };
    deploy();
    assert!(
        plugins[0]
            .bodies("NetworkDriver.AllocateNetwork")
            .is_empty()
    );

    plugins[1].fake("NetworkDriver.DeleteNetwork", FakeAnswer::Close);
    h1.ok("docker service rm near far");
    remove_network(TIMEOUT, h1, "net");
    plugins[1].wait_for("NetworkDriver.DeleteNetwork", |_| true);
    h2.restart_daemon().unwrap();
    plugins[1].answer_normally();
    deploy();
    assert_eq!(h2.ok("ip -o link | grep -c ': rb'"), "1");
    lab.assert_clean();
}

#[lab::test(full, idle)]
fn failing_plugins_cost_only_their_own_networks() {
    let Some((lab, hosts)) = swarm("worker") else {
        return;
    };
    let [h1, h2] = &hosts;
    let start = |name| Plugin::start_global(h1, &plugin_dir(h1), name, &hosts);
    let (bad, good) = (start("bad"), start("good"));
    let name = &bad.name;
    let create = "docker network create --attachable";
    assert_refused(
        h1,
        &format!("{create} -d overlay --ipam-driver nix net"),
        "plugin \"nix\" not found",
    );
    let on_worker = Plugin::start_global(h2, &plugin_dir(h2), "worker", &hosts);
    assert_refused(
        h2,
        &format!("{create} -d {} net", on_worker.name),
        "Cannot create a multi-host network from a worker node",
    );
    drop(on_worker);
    let refusal = || FakeAnswer::Json(json!({"Err": "no VLAN is free"}));
    bad.fake("NetworkDriver.AllocateNetwork", refusal());
    let with_both = format!("{create} -d {name} --scope swarm --ipam-driver {name} net");
    assert_refused(
        h1,
        &with_both,
        &format!("network plugin {name}: remote: no VLAN is free"),
    );
    bad.wait_for("IpamDriver.ReleasePool", |_| true);
    bad.fake("NetworkDriver.AllocateNetwork", FakeAnswer::Hang);
    assert_refused(
        h1,
        &format!("{create} -d {name} --scope swarm net"),
        &format!("plugin {name} did not answer"),
    );
    assert_eq!(h1.ok("docker network ls -q -f name=net"), "");

    h1.ok(&format!("{create} -d overlay --ipam-driver {name} net"));
    let overlapping =
        format!("{create} -d overlay --ipam-driver {name} --subnet 10.77.0.0/16 twin");
    bad.calls();
    assert_refused(h1, &overlapping, "Pool overlaps");
    assert!(bad.bodies("IpamDriver.RequestPool").is_empty());
    bad.fake("IpamDriver.RequestAddress", FakeAnswer::Hang);
    create_service(h1, "stuck", "--mode global --network net");
    let waiting = format!("waiting for an address from IPAM plugin {name}");
    wait_for_error(h1, "stuck", &waiting);
    h1.ok(&format!(
        "{create} -d overlay --ipam-driver {} --subnet 10.78.0.0/24 other",
        good.name
    ));
    h1.ok(&format!("{create} -d overlay plain"));
    create_service(h1, "fine", "--mode global --network other --network plain");
    wait_for_replicas(TIMEOUT, h1, "fine", "2/2");
    assert_refused(h2, "docker run --rm --network net busybox true", name);
    wait_for_error(
        h1,
        "stuck",
        "did not answer IpamDriver.RequestAddress within 30 seconds",
    );

    bad.answer_normally();
    wait_for_replicas(2 * TIMEOUT, h1, "stuck", "2/2");
    let vip = virtual_ips(h1, "stuck")[0].replace("/16", "");
    assert!(vip.starts_with("10.77.0.1"), "{vip}");
    let far = address(h2, &task_on(h2, "stuck"), "net");
    wait_for_ping(h1, &task_on(h1, "stuck"), &far);
    lab.assert_clean();
}

#[lab::test(full)]
fn pontoon_plugin_serves_a_swarm_as_local_driver_and_as_ipam() {
    let Some((lab, [h1, h2])) = swarm("manager") else {
        return;
    };
    let start = |host: &Host| {
        let dir = host.dir().display().to_string();
        let files = format!(
            "--data-root {dir}/plugin-data --exec-root {dir}/plugin-run --pidfile {dir}/plugin.pid"
        );
        let line = format!(
            "{} plugin --socket {dir}/plugins/ours.sock {files}",
            binary().display()
        );
        let process = Background::start(host, &line);
        wait_until(TIMEOUT, "the node announces the plugin", || {
            announces(&h1, host, "Network/ours")
        });
        process
    };
    let first = start(&h1);
    h1.ok(
        "docker network create -d ours --ipam-driver ours --scope swarm --subnet 10.46.0.0/24 each",
    );
    create_service(&h1, "local", "--mode global --network each");
    wait_for_error(
        &h1,
        "local",
        "missing plugin on 1 node: network driver ours",
    );
    let second = start(&h2);
    let leases = |host: &Host, subnet: &str| {
        let dir = host.dir().join("plugin-data/addresses");
        host.sh(&format!("ls {} | grep -c ^{subnet}", dir.display()))
            .stdout
            .trim()
            .to_owned()
    };
    for host in [&h1, &h2] {
        let task = wait_for_task(host, "local");
        assert_eq!(address(host, &task, "each"), "10.46.0.2");
        assert!(can_ping(host, &task, "10.46.0.1"));
        assert_eq!(leases(host, "10.46.0.0"), "2");
    }
    // A restarted daemon knows that it allocates these addresses itself.
    h2.restart_daemon().unwrap();
    create_service(&h1, "more", "--network each --constraint node.hostname==h2");
    assert_eq!(
        address(&h2, &wait_for_task(&h2, "more"), "each"),
        "10.46.0.3"
    );

    h1.ok("docker network create -d overlay --ipam-driver ours --subnet 10.47.0.0/24 net");
    // When h1 leads again, its plugin refuses the pool that it still has.
    hand_over(&h1, &h2);
    hand_over(&h2, &h1);
    create_service(&h1, "web", "--mode global --network net");
    let far = address(&h2, &wait_for_task(&h2, "web"), "net");
    wait_for_ping(&h1, &wait_for_task(&h1, "web"), &far);
    // The gateway, the service, its tasks and their nodes.
    eventually_eq(TIMEOUT, "6".to_owned(), || leases(&h1, "10.47.0.0"));
    h1.ok("docker service rm web local more");
    eventually_eq(TIMEOUT, "1".to_owned(), || leases(&h1, "10.47.0.0"));
    remove_network(TIMEOUT, &h1, "net");
    eventually_eq(TIMEOUT, "0".to_owned(), || leases(&h1, "10.47.0.0"));
    for host in [&h1, &h2] {
        eventually_eq(TIMEOUT, "0".to_owned(), || leases(host, "10.46.0.0"));
    }
    drop((first, second));
    lab.assert_clean();
}

#[lab::test(full)]
fn the_pool_of_a_removed_network_is_released_after_a_restart_of_the_leader() {
    let Some((lab, hosts)) = swarm("worker") else {
        return;
    };
    let [h1, _] = &hosts;
    let plugin = Plugin::start_global(h1, &plugin_dir(h1), "pools", &hosts);
    h1.ok(&format!(
        "docker network create -d overlay --ipam-driver {} net",
        plugin.name
    ));
    plugin.fake("IpamDriver.ReleasePool", FakeAnswer::Close);
    h1.ok("docker network rm net");
    plugin.wait_for("IpamDriver.ReleasePool", |_| true);
    h1.stop_daemon().unwrap();
    plugin.answer_normally();
    plugin.calls();
    h1.start_daemon().unwrap();
    plugin.wait_for("IpamDriver.ReleasePool", |body| {
        body["PoolID"] == "pool-10.77.0.0/16"
    });
    lab.assert_clean();
}
