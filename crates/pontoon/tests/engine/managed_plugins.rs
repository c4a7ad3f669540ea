//! `docker plugin`.

use std::path::PathBuf;

use lab::Host;
use serde_json::{Value, json};

use crate::common::background::Background;
use crate::common::container::{can_ping, inspect, run};
use crate::common::registry::Registry;
use crate::common::{
    Shell as _, TestLab, binary, eventually_eq, skip_on_docker, start_pontoon, wait_for_listener,
    wait_until,
};

fn bind(source: &str, destination: &str) -> Value {
    json!({"source": source, "destination": destination, "type": "bind", "options": ["rbind", "ro"]})
}

/// Creates a plugin that runs the host's programs. `changes` replace fields of the configuration of `managed_plugin.py`.
fn create(host: &Host, name: &str, changes: &Value) {
    let mut config = json!({
        "entrypoint": ["/usr/bin/python3", "/plugin.py"],
        "interface": {"socket": "test.sock", "types": ["docker.volumedriver/1.0", "docker.authz/1.0"]},
        "env": [{"name": "FAIL", "value": "0", "settable": ["value"]}, {"name": "KEY", "settable": ["value"]}],
        "linux": {"capabilities": ["CAP_SYS_ADMIN"]},
        "propagatedMount": "/data",
        "mounts": [bind("/usr", "/usr")],
    });
    for (field, value) in changes.as_object().unwrap() {
        config[field] = value.clone();
    }
    let dir = host.dir().join("context");
    std::fs::create_dir_all(dir.join("rootfs/data")).unwrap();
    std::fs::write(dir.join("config.json"), config.to_string()).unwrap();
    std::fs::write(
        dir.join("rootfs/plugin.py"),
        include_str!("managed_plugin.py"),
    )
    .unwrap();
    let dir = dir.display();
    host.ok(&format!(
        "cd {dir}/rootfs && for dir in bin sbin lib lib64; do ln -sfn usr/$dir $dir; done"
    ));
    host.ok(&format!("docker plugin create {name} {dir}"));
}

fn id(host: &Host, plugin: &str) -> String {
    host.ok(&format!("docker plugin inspect -f '{{{{.ID}}}}' {plugin}"))
}

fn folder(host: &Host, plugin: &str) -> PathBuf {
    host.dir().join("data/plugins").join(id(host, plugin))
}

/// The pid of a plugin's process, by its id. Empty if it has none.
fn pid(host: &Host, id: &str) -> String {
    let file = host.dir().join(format!("exec/plugins/{id:.12}/pid"));
    let pid = std::fs::read_to_string(file).unwrap_or_default();
    let cgroups = std::fs::read_to_string(format!("/proc/{pid}/cgroup")).unwrap_or_default();
    if cgroups.contains(id) {
        pid
    } else {
        String::new()
    }
}

fn wait_for_next_run(host: &Host, id: &str, former: &str) {
    wait_until(20, "the plugin runs again", || {
        ![former, ""].contains(&pid(host, id).as_str())
    });
}

#[track_caller]
fn assert_fails(host: &Host, line: &str, expected: &str) {
    let output = host.sh(line);
    assert!(
        output.status != 0 && output.stderr.contains(expected),
        "{line}: {output:?}"
    );
}

fn mounts_of_plugins(host: &Host) -> usize {
    let table = std::fs::read_to_string("/proc/self/mountinfo").unwrap();
    table
        .matches(&*host.dir().join("data/plugins").to_string_lossy())
        .count()
}

fn one_host() -> Option<(TestLab, Host)> {
    if skip_on_docker("the test reads Pontoon's folders") {
        return None;
    }
    let lab = TestLab::new(&[1]);
    let [host] = lab.hosts();
    Some((lab, host))
}

#[lab::test(quick)]
fn a_managed_plugin_runs_while_the_daemon_restarts_and_leaves_nothing() {
    let Some((lab, h1)) = one_host() else { return };
    create(&h1, "nas", &json!({}));
    let id = id(&h1, "nas");
    assert_fails(
        &h1,
        "docker volume create -d nas v1",
        "plugin nas:latest found but disabled",
    );
    h1.ok("docker plugin set nas FAIL=1");
    assert_fails(
        &h1,
        "docker plugin enable nas",
        "exited with code 1; its last output: \"no licence key\"",
    );
    assert_eq!(mounts_of_plugins(&h1), 0);
    h1.ok("docker plugin set nas FAIL=0 KEY=abc && docker plugin enable nas");
    assert_eq!(
        h1.ok("docker plugin ls --format '{{.Name}} {{.Enabled}}'"),
        "nas:latest true"
    );
    let first = pid(&h1, &id);
    h1.ok(&format!("grep -qz ^KEY=abc$ /proc/{first}/environ"));
    // It has asked for no network.
    assert_eq!(
        h1.ok(&format!("grep -c : /proc/{first}/net/dev")),
        h1.ok("unshare -n grep -c : /proc/net/dev")
    );
    assert_ne!(
        h1.ok(&format!("readlink /proc/{first}/ns/net")),
        h1.ok("readlink /proc/self/ns/net")
    );

    h1.ok("docker volume create -d nas -o tmpfs=1 v1");
    assert_eq!(
        h1.ok("docker volume ls --format '{{.Driver}} {{.Name}}'"),
        "nas:latest v1"
    );
    run(&h1, "c1", "--mount src=v1,dst=/v,volume-driver=nas:latest");
    h1.ok("docker exec c1 sh -c 'echo kept >/v/file && grep -q \"^volume /v tmpfs\" /proc/mounts'");
    assert_eq!(
        h1.ok(&format!("cat /proc/{first}/root/data/v1/file")),
        "kept"
    );
    assert_fails(
        &h1,
        "docker plugin disable nas",
        "plugin nas:latest is in use by volume v1",
    );
    assert_fails(
        &h1,
        "docker plugin set nas KEY=x",
        "disable plugin before setting",
    );

    h1.kill_daemon().unwrap();
    h1.start_daemon().unwrap();
    assert_eq!(
        h1.ok("docker run --rm -v v1:/v busybox cat /v/file"),
        "kept"
    );
    assert_eq!(pid(&h1, &id), first);

    h1.ok(&format!("kill -9 {first}"));
    wait_for_next_run(&h1, &id, &first);
    assert_eq!(
        h1.ok("docker run --rm -v v1:/v busybox cat /v/file"),
        "kept"
    );
    wait_until(10, "its output is in the daemon's log", || {
        std::fs::read_to_string(h1.log())
            .unwrap()
            .contains("ready to serve")
    });

    // The data of a mounted volume is not the plugin's to lose.
    let folder = folder(&h1, "nas");
    let last = pid(&h1, &id);
    h1.ok("docker plugin rm -f nas");
    assert_eq!(h1.ok("docker exec c1 cat /v/file"), "kept");
    assert!(!folder.exists() && !PathBuf::from(format!("/proc/{last}")).exists());
    assert_eq!(mounts_of_plugins(&h1), 0);
    let refused = h1.sh("docker create -v v1:/v busybox true").stderr;
    assert!(
        refused.contains("\"nas:latest\" not found") && !refused.contains("image"),
        "{refused}"
    );
    h1.ok("docker rm -f c1 && docker volume rm -f v1");
    assert!(!h1.dir().join("data/volumes/v1").exists());
    lab.assert_clean();
}

#[lab::test(full)]
fn managed_plugins_start_before_their_containers_after_a_power_cut() {
    let Some((lab, h1)) = one_host() else { return };
    create(
        &h1,
        "nas",
        &json!({"entrypoint": ["/bin/sh", "-c", "sleep 3; exec python3 /plugin.py"]}),
    );
    h1.ok("docker plugin enable nas");
    h1.ok("docker run -d --name c1 --restart always --volume-driver nas -v v1:/v busybox sh -c 'echo run >>/v/runs; sleep 1d'");
    let runs = folder(&h1, "nas").join("propagated-mount/v1/runs");
    eventually_eq(10, "run\n".to_owned(), || {
        std::fs::read_to_string(&runs).unwrap_or_default()
    });
    h1.power_off().unwrap();
    h1.start_daemon().unwrap();
    eventually_eq(30, "run\nrun\n".to_owned(), || {
        std::fs::read_to_string(&runs).unwrap()
    });
    assert_eq!(
        inspect(&h1, "c1", "{{.RestartCount}} {{.State.Error}}"),
        "0"
    );
    lab.assert_clean();
}

#[lab::test(full)]
fn a_managed_plugin_that_hangs_or_dies_costs_only_its_users() {
    let Some((lab, h1)) = one_host() else { return };
    for name in ["good", "bad"] {
        create(&h1, name, &json!({}));
        h1.ok(&format!(
            "docker plugin enable --timeout 20 {name} && docker volume create -d {name} of-{name}"
        ));
    }
    h1.ok("docker volume create own");
    let bad = pid(&h1, &id(&h1, "bad"));
    h1.ok(&format!("kill -STOP {bad}"));
    std::thread::scope(|scope| {
        let timed_out = "plugin \"bad:latest\" did not answer";
        let waiting = [
            scope.spawn(|| assert_fails(&h1, "docker volume rm of-bad", timed_out)),
            scope.spawn(|| {
                assert_fails(
                    &h1,
                    "docker create --volume-driver bad -v new:/v busybox true",
                    timed_out,
                )
            }),
        ];
        std::thread::sleep(std::time::Duration::from_secs(1));
        h1.ok("docker run --rm -v of-good:/a -v own:/b -v /c busybox true && docker volume rm own");
        assert!(waiting.iter().all(|call| !call.is_finished()));
    });
    let listed = h1.sh("docker volume ls -q");
    assert_eq!(listed.stdout, "of-good\n");
    let socket = h1.socket();
    let answer = h1.json(&format!(
        "curl -s --unix-socket {} http://docker/volumes",
        socket.display()
    ));
    assert!(
        answer["Warnings"][0]
            .as_str()
            .unwrap()
            .contains("bad:latest"),
        "{answer}"
    );

    std::fs::write(folder(&h1, "bad").join("propagated-mount/broken"), "").unwrap();
    h1.ok(&format!("kill -9 {bad}"));
    let why = "is not running: it has exited with code 1; its last output: \"no licence key\"";
    wait_until(20, "docker info warns", || {
        h1.sh("docker info")
            .stderr
            .contains(&format!("plugin bad:latest {why}"))
    });
    assert_fails(&h1, "docker run --rm -v of-bad:/v busybox true", why);
    h1.restart_daemon().unwrap();
    let uses_other = "docker run --rm -v of-good:/a -v other:/b busybox true";
    assert_fails(
        &h1,
        uses_other,
        "plugin \"bad:latest\" may have the volume other",
    );
    h1.ok(&format!(
        "docker volume create -d local other && {uses_other}"
    ));
    std::fs::remove_file(folder(&h1, "bad").join("propagated-mount/broken")).unwrap();
    eventually_eq(60, 0, || {
        h1.sh("docker run --rm -v of-bad:/v busybox true").status
    });
    lab.assert_clean();
}

#[lab::test(full)]
fn a_managed_plugin_gives_out_only_its_own_files() {
    let Some((lab, h1)) = one_host() else { return };
    create(&h1, "nas", &json!({}));
    h1.ok("docker plugin enable nas");
    std::os::unix::fs::symlink(h1.dir(), folder(&h1, "nas").join("propagated-mount/link")).unwrap();
    for (name, path) in [("dots", "/data/../.."), ("linked", "/data/link")] {
        h1.ok(&format!(
            "docker volume create -d nas -o path={path} {name}"
        ));
        assert_fails(
            &h1,
            &format!("docker run --rm -v {name}:/v busybox true"),
            "leads out of the plugin's files",
        );
    }
    lab.assert_clean();
}

#[lab::test(full)]
fn managed_plugins_are_pushed_installed_and_upgraded() {
    let Some((lab, h1)) = one_host() else { return };
    let registry = Registry::start(&h1, 5000, Default::default());
    h1.stop_daemon().unwrap();
    start_pontoon(&h1, &[&format!("--insecure-registry={}", registry.address)]);
    let remote = format!("{}/me/nas", registry.address);
    for version in ["1", "2"] {
        std::fs::create_dir_all(h1.dir().join("context/rootfs")).unwrap();
        std::fs::write(h1.dir().join("context/rootfs/version"), version).unwrap();
        create(
            &h1,
            &format!("{remote}:{version}"),
            &json!({"description": version}),
        );
        h1.ok(&format!(
            "docker plugin push {remote}:{version} && docker plugin rm {remote}:{version}"
        ));
    }

    let declined = h1.sh(&format!(
        "echo n | docker plugin install --alias nas {remote}:1"
    ));
    assert!(
        declined
            .stdout
            .contains(" - mount: [/usr]\n - capabilities: [CAP_SYS_ADMIN]\n"),
        "{declined:?}"
    );
    let socket = h1.socket();
    let unasked = h1.ok(&format!(
        "curl -s --unix-socket {} --json [] 'http://docker/plugins/pull?remote={remote}:1'",
        socket.display()
    ));
    assert!(unasked.contains("incorrect privileges"), "{unasked}");
    h1.ok(&format!(
        "docker tag busybox {remote}:image && docker push {remote}:image"
    ));
    assert_fails(
        &h1,
        &format!("docker plugin install {remote}:image"),
        "it is not a plugin",
    );
    assert_eq!(h1.ok("docker plugin ls -q"), "");

    h1.ok(&format!(
        "echo y | docker plugin install --alias nas {remote}:1 KEY=abc"
    ));
    h1.ok("docker run --rm --volume-driver nas -v v1:/v busybox sh -c 'echo kept >/v/file'");
    let id = id(&h1, "nas");
    let upgrade =
        format!("docker plugin upgrade --grant-all-permissions --skip-remote-check nas {remote}:2");
    assert_fails(&h1, &upgrade, "must be disabled");
    h1.ok(&format!(
        "docker plugin disable -f nas && {upgrade} && docker plugin enable nas"
    ));
    let pid = pid(&h1, &id);
    assert_eq!(h1.ok(&format!("cat /proc/{pid}/root/version")), "2");
    h1.ok(&format!("grep -qz ^KEY=abc$ /proc/{pid}/environ"));
    assert_eq!(
        h1.ok("docker run --rm -v v1:/v busybox cat /v/file"),
        "kept"
    );
    assert_eq!(
        h1.ok("docker plugin inspect -f '{{.PluginReference}}' nas"),
        format!("{remote}:2")
    );
    assert_eq!(h1.ok(&format!("ls {}/data/tmp", h1.dir().display())), "");
    drop(registry);
    lab.assert_clean();
}

#[lab::test(full)]
fn a_managed_authorization_plugin_checks_requests_while_it_is_enabled() {
    let Some((lab, h1)) = one_host() else { return };
    create(&h1, "guard", &json!({}));
    h1.ok("docker plugin enable guard");
    h1.power_off().unwrap();
    start_pontoon(&h1, &["--authorization-plugin=guard"]);
    let request = "docker create --name forbidden busybox true";
    let denied = "authorization denied by plugin guard:latest: no entry";
    assert_fails(&h1, request, denied);
    h1.ok("docker plugin disable guard");
    h1.ok(&format!("{request} && docker rm forbidden"));
    assert!(
        h1.sh("docker info")
            .stderr
            .contains("authorization plugin guard is disabled")
    );
    h1.ok("docker plugin enable guard");
    assert_fails(&h1, request, denied);
    lab.assert_clean();
}

#[lab::test(full)]
fn pontoons_network_plugin_runs_as_a_managed_one() {
    let Some((lab, h1)) = one_host() else { return };
    create(
        &h1,
        "net",
        &json!({
            "entrypoint": ["/bin/sh", "-c", "umount /proc/sys && exec /pontoon plugin --socket=/run/docker/plugins/test.sock"],
            "interface": {"socket": "test.sock", "types": ["docker.networkdriver/1.0", "docker.ipamdriver/1.0"]},
            "linux": {"capabilities": ["CAP_SYS_ADMIN", "CAP_NET_ADMIN", "CAP_NET_BROADCAST"]},
            "network": {"type": "host"},
            "mounts": [bind("/usr", "/usr"), bind("/etc/group", "/etc/group"), bind(&binary().to_string_lossy(), "/pontoon")],
        }),
    );
    h1.ok("docker plugin enable net");
    h1.ok("docker network create -d net --ipam-driver net --subnet 10.46.0.0/24 front");
    run(&h1, "c1", "--network front");
    run(&h1, "c2", "--network front");
    assert!(can_ping(&h1, "c1", "c2") && can_ping(&h1, "c2", "10.46.0.2"));
    assert_fails(&h1, "docker plugin disable net", "in use by network front");
    h1.restart_daemon().unwrap();
    run(&h1, "c3", "--network front");
    assert!(can_ping(&h1, "c3", "c1"));
    h1.ok("docker rm -f c1 c2 c3 && docker network rm front && docker plugin disable net");
    assert_eq!(h1.ok("ip -o addr show to 10.46.0.0/24"), "");

    h1.ok("docker plugin enable net && docker network create -d net --subnet 10.47.0.0/24 back");
    h1.ok("docker plugin disable -f net && docker network rm back");
    // Only the plugin could have removed its bridge.
    h1.ok("ip -o addr show to 10.47.0.0/24 | while read -r _ link _; do ip link del $link; done");
    lab.assert_clean();
}

#[lab::test(full)]
fn rclone_runs_as_a_managed_plugin() {
    if !std::path::Path::new("/dev/fuse").exists() {
        return lab::skip("this kernel has no FUSE");
    }
    let Some((lab, h1)) = one_host() else { return };
    let files = h1.dir().join("served");
    std::fs::create_dir(&files).unwrap();
    let server = Background::start(
        &h1,
        &format!(
            "rclone serve webdav --addr 127.0.0.1:8080 {}",
            files.display()
        ),
    );
    wait_for_listener(&h1, 8080);
    create(
        &h1,
        "rclone",
        &json!({
            "entrypoint": ["rclone", "serve", "docker", "--base-dir=/data", "--forget-state"],
            "interface": {"socket": "rclone.sock", "types": ["docker.volumedriver/1.0"]},
            "linux": {"capabilities": ["CAP_SYS_ADMIN"], "devices": [{"path": "/dev/fuse"}]},
            "network": {"type": "host"},
        }),
    );
    h1.ok("docker plugin enable rclone");
    h1.ok(
        "docker volume create -d rclone -o type=webdav -o webdav-url=http://127.0.0.1:8080 shared",
    );
    run(&h1, "c1", "-v shared:/v");
    h1.stop_daemon().unwrap();
    h1.start_daemon().unwrap();
    h1.ok("docker exec c1 sh -c 'echo sent >/v/file' && docker rm -f c1");
    eventually_eq(10, "sent\n".to_owned(), || {
        std::fs::read_to_string(files.join("file")).unwrap_or_default()
    });

    // The plugin leaves a dead mount and forgets its volumes. It is told their options again.
    run(&h1, "c1", "-v shared:/v");
    let id = id(&h1, "rclone");
    let first = pid(&h1, &id);
    h1.ok(&format!("kill -9 {first}"));
    wait_for_next_run(&h1, &id, &first);
    run(&h1, "c2", "-v shared:/v");
    assert_eq!(h1.ok("docker exec c2 cat /v/file"), "sent");
    h1.ok("docker plugin rm -f rclone && docker rm -f c1 c2");
    drop(server);
    lab.assert_clean();
}

#[lab::test(full)]
fn the_removal_of_a_managed_plugin_leaves_the_hosts_files_and_mounts() {
    let Some((lab, h1)) = one_host() else { return };
    let disk = h1.dir().join("own-disk").display().to_string();
    h1.ok(&format!(
        "mkdir {disk} && mount -t tmpfs own {disk} && mount --make-shared {disk} && \
         mkdir {disk}/below && mount -t tmpfs below {disk}/below && echo kept >{disk}/below/file"
    ));
    let shared = json!({"source": disk, "destination": "/disk", "type": "bind", "options": ["rbind", "rshared"]});
    create(
        &h1,
        "nas",
        &json!({"mounts": [bind("/usr", "/usr"), shared]}),
    );
    h1.ok("docker plugin enable nas && docker volume create -d nas -o bind=/disk v1");
    assert_eq!(
        h1.ok("docker run --rm -v v1:/v busybox cat /v/below/file"),
        "kept"
    );
    h1.ok("docker plugin rm -f nas");
    assert_eq!(mounts_of_plugins(&h1), 0);
    assert_eq!(h1.ok(&format!("cat {disk}/below/file")), "kept");
    lab.assert_clean();
}

#[lab::test(full)]
fn a_plugins_volume_from_elsewhere_is_not_replaced_while_the_plugin_is_away() {
    let Some((lab, h1)) = one_host() else { return };
    create(&h1, "nas", &json!({}));
    h1.ok("docker plugin enable nas");
    let data = folder(&h1, "nas").join("propagated-mount");
    h1.ok(&format!(
        "cd {} && mkdir shared && echo {{}} >shared.json && echo kept >shared/file",
        data.display()
    ));
    let read = "docker run --rm -v shared:/v busybox cat /v/file";
    assert_eq!(h1.ok(read), "kept");
    h1.ok("docker plugin disable -f nas");
    assert_fails(&h1, read, "found but disabled");
    h1.ok("docker plugin enable nas");
    assert_eq!(h1.ok(read), "kept");
    lab.assert_clean();
}

#[lab::test(full)]
fn a_dead_plugins_listed_volume_is_not_replaced_and_it_learns_of_unmounts_later() {
    let Some((lab, h1)) = one_host() else { return };
    create(&h1, "nas", &json!({}));
    h1.ok("docker plugin enable nas");
    let data = folder(&h1, "nas").join("propagated-mount");
    let data = data.display();
    h1.ok(&format!(
        "cd {data} && mkdir shared && echo {{}} >shared.json"
    ));
    assert_eq!(h1.ok("docker volume ls -q"), "shared");
    run(&h1, "c1", "--volume-driver nas -v v1:/v");
    let unmounts = || h1.ok(&format!("cat {data}/v1.unmounts | wc -l"));

    h1.ok(&format!(
        "touch {data}/broken && kill -9 {}",
        pid(&h1, &id(&h1, "nas"))
    ));
    eventually_eq(20, "[local]".to_owned(), || {
        h1.ok("docker info -f {{.Plugins.Volume}}")
    });
    assert_fails(
        &h1,
        "docker run --rm -v shared:/v busybox true",
        "plugin \"nas:latest\" is not running",
    );
    h1.ok(&format!("docker rm -f c1 && rm {data}/broken"));
    eventually_eq(90, "1".to_owned(), unmounts);
    lab.assert_clean();
}

#[lab::test(full)]
fn a_stopped_plugin_keeps_its_names_and_learns_of_unmounts_before_a_removal() {
    let Some((lab, h1)) = one_host() else { return };
    create(&h1, "nas", &json!({}));
    h1.ok("docker plugin enable nas");
    let data = folder(&h1, "nas").join("propagated-mount");
    let data = data.display();
    h1.ok(&format!(
        "cd {data} && mkdir shared && echo {{}} | tee shared.json unused.json"
    ));
    assert_eq!(h1.ok("docker volume ls -q"), "shared\nunused");
    run(&h1, "c1", "--volume-driver nas -v v1:/v");
    let unmounts = || h1.ok(&format!("cat {data}/v1.unmounts | wc -l"));

    h1.ok("docker plugin disable -f nas && docker rm -f c1");
    let uses_shared = "docker run --rm -v shared:/v busybox true";
    assert_fails(&h1, uses_shared, "found but disabled");
    h1.ok("docker plugin enable nas && docker volume rm v1");
    assert_eq!(unmounts(), "1");

    h1.ok("docker plugin rm -f nas");
    // A name that somebody has asked for stays the plugin's.
    assert_fails(&h1, uses_shared, "plugin \"nas:latest\" not found");
    h1.ok("docker run --rm -v unused:/v busybox true");
    let driver = h1.ok("docker volume inspect -f {{.Driver}} unused");
    assert_eq!(driver, "local");
    lab.assert_clean();
}

#[lab::test(full)]
fn an_administrators_disk_stays_in_a_disabled_plugins_folder() {
    let Some((lab, h1)) = one_host() else { return };
    create(&h1, "nas", &json!({}));
    let data = folder(&h1, "nas").join("propagated-mount");
    let data = data.display();
    h1.ok(&format!("mkdir -p {data} && mount -t tmpfs disk {data}"));
    h1.ok("docker plugin enable nas && docker volume create -d nas plain");
    h1.ok("docker volume create -d nas -o tmpfs=1 mounted");
    h1.ok("docker run --rm -v plain:/v -v mounted:/m busybox sh -c 'echo kept >/v/file'");
    h1.ok("docker plugin disable -f nas");
    assert_eq!(mounts_of_plugins(&h1), 1);
    h1.ok("docker plugin enable nas");
    assert_eq!(
        h1.ok("docker run --rm -v plain:/v busybox cat /v/file"),
        "kept"
    );
    h1.ok("docker plugin rm -f nas");
    assert_eq!(mounts_of_plugins(&h1), 0);
    lab.assert_clean();
}

#[lab::test(full)]
fn the_record_of_a_volume_that_its_plugin_has_lost_is_replaced_or_removed() {
    let Some((lab, h1)) = one_host() else { return };
    create(&h1, "nas", &json!({}));
    h1.ok("docker plugin enable nas");
    let data = folder(&h1, "nas").join("propagated-mount");
    let data = data.display();
    let lose = || h1.ok(&format!("rm -r {data}/v1*"));
    h1.ok("docker volume create -d nas -o server=old --label a=b v1");
    lose();
    h1.ok("docker volume create -d nas -o server=new v1");
    let shown = h1.ok("docker volume inspect -f '{{.Options}} {{.Labels}}' v1");
    assert_eq!(shown, "map[server:new] map[]");
    lose();
    h1.ok("docker run --rm -v v1:/v busybox true");
    assert_eq!(
        h1.ok(&format!("cat {data}/v1.json")),
        r#"{"server": "new"}"#
    );
    lose();
    let uses = "docker run --rm -v v1:/v busybox true";
    assert_fails(&h1, uses, "the plugin has lost the volume v1");
    lose();
    assert_fails(&h1, "docker volume rm v1", "which --force removes");
    h1.ok("docker volume rm -f v1 && docker plugin disable nas");
    lab.assert_clean();
}

/// Kathará mounts Docker's folders in `/run`, which a boot empties, and opens the `SandboxKey` of its endpoints.
#[lab::test(full)]
fn a_plugin_can_mount_dockers_run_folder_and_sees_the_sandboxes() {
    if skip_on_docker("dockerd has no --plugin-dir") {
        return;
    }
    let lab = TestLab::without_daemons(&[1]);
    let [h1] = lab.hosts();
    // Other tests use the machine's folder, so one that is missing stands in for it.
    let sockets = format!("{}/run/docker/plugins", h1.dir().display());
    start_pontoon(&h1, &["--plugin-dir", &sockets]);
    h1.import_busybox().unwrap();
    h1.ok("mkdir -p /run/docker");
    let mounts = [
        bind("/usr", "/usr"),
        bind(&sockets, "/sockets"),
        bind("/var/run/docker", "/var/run/docker"),
    ];
    create(&h1, "lab", &json!({"mounts": mounts}));
    h1.ok("docker plugin enable lab");
    run(&h1, "c1", "");
    let key = inspect(&h1, "c1", "{{.NetworkSettings.SandboxKey}}");
    let plugin = pid(&h1, &id(&h1, "lab"));
    assert_eq!(
        h1.ok(&format!("stat -f -c %T /proc/{plugin}/root{key}")),
        "nsfs"
    );
    h1.ok("docker rm -f c1 && docker plugin rm -f lab");
    lab.assert_clean();
}
