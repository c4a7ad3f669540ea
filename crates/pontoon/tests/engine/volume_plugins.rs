//! Volumes of plugins.

use std::collections::BTreeSet;
use std::io::Write as _;
use std::os::unix::net::UnixStream;

use crate::common::container::{inspect, run};
use crate::common::error_table::error_text;
use crate::common::plugin::{FakeAnswer, Plugin, plugin_dir};
use crate::common::{
    Shell as _, TestLab, footprint, is_docker, skip_on_docker, skip_part_on_docker, start_pontoon,
    wait_until,
};
use lab::Host;
use serde_json::{Value, json};

#[lab::test(full)]
fn volumes_of_a_plugin() {
    let sockets = tempfile::tempdir().unwrap();
    let dir = plugin_dir(&sockets);
    let flag = format!("--plugin-dir={}", dir.display());
    let lab = match is_docker() {
        true => TestLab::new(&[1]),
        false => TestLab::with_flags(&[1], &[&flag]),
    };
    let [h1] = lab.hosts();
    let plugin = Plugin::start(&h1, &dir, "plug");
    let driver = plugin.name.clone();
    // A plugin that has ended and left its socket holds up nobody.
    // The directory of dockerd's plugins is the machine's, so the test leaves no socket there.
    if !skip_part_on_docker() {
        drop(std::os::unix::net::UnixListener::bind(dir.join("dead.sock")).unwrap());
    }
    let before = footprint(&h1);

    h1.ok(&format!(
        "docker volume create -d {driver} -o size=3 --label a=b remote"
    ));
    let created = plugin.calls().into_iter();
    let created = created.filter(|(method, _)| method == "VolumeDriver.Create");
    let created: Vec<_> = created.map(|(_, body)| body).collect();
    assert_eq!(
        created,
        [json!({ "Name": "remote", "Opts": { "size": "3" } })]
    );
    let format = "{{.Driver}} {{.Scope}} {{.Status.colour}} {{.Labels.a}} {{.Options.size}}";
    let shown = h1.ok(&format!("docker volume inspect -f '{format}' remote"));
    assert_eq!(shown, format!("{driver} global red b 3"));
    let list = "docker volume ls --format '{{.Driver}} {{.Name}}'";
    assert_eq!(h1.ok(list), format!("{driver} remote"));

    // By its name alone.
    plugin.calls();
    run(&h1, "c1", "-v remote:/data");
    h1.ok("docker exec c1 sh -c 'echo kept >/data/file'");
    let source = inspect(&h1, "c1", "{{(index .Mounts 0).Source}}");
    assert_eq!(h1.ok(&format!("cat {source}/file")), "kept");
    if !skip_part_on_docker() {
        h1.kill_daemon().unwrap();
        h1.restart_daemon().unwrap();
    }
    let in_use = h1.sh("docker volume rm remote");
    assert!(in_use.stderr.contains("volume is in use"), "{in_use:?}");
    h1.ok("docker rm -f c1");
    let calls = plugin.calls().into_iter();
    let mounts: Vec<_> = calls
        .filter(|(method, _)| method.ends_with("ount"))
        .map(|(method, body)| format!("{method} {}", body["ID"]))
        .collect();
    assert_eq!(mounts.len(), 2, "{mounts:?}");
    assert_eq!(mounts[0].replace("Mount", "Unmount"), mounts[1]);

    let options = format!("--rm --mount type=volume,src=other,dst=/x,volume-driver={driver}");
    h1.ok(&format!("docker run {options} busybox touch /x/y"));
    plugin.fake(
        "VolumeDriver.Mount",
        FakeAnswer::Json(json!({ "Err": "no disk left" })),
    );
    let failed = h1.sh("docker run --rm -v other:/x busybox true");
    assert_eq!(failed.status, 125);
    assert!(
        error_text(&failed.stderr).contains("no disk left"),
        "{failed:?}"
    );
    plugin.answer_normally();
    h1.ok("docker volume rm remote other");
    assert_eq!(h1.ok("docker volume ls -q"), "");
    let unknown = h1.sh("docker volume create -d nope x1");
    assert!(
        unknown
            .stderr
            .contains("error looking up volume plugin nope"),
        "{unknown:?}"
    );
    assert_eq!(footprint(&h1), before);
    lab.assert_clean();
}

/// Plugins count their mounts. A repeated call would unmount the volume under another container.
#[lab::test(full)]
fn an_unmount_that_got_no_answer_is_not_repeated() {
    if skip_on_docker("dockerd has no --plugin-dir") {
        return;
    }
    let sockets = tempfile::tempdir().unwrap();
    let dir = plugin_dir(&sockets);
    let lab = TestLab::with_flags(&[1], &[&format!("--plugin-dir={}", dir.display())]);
    let [h1] = lab.hosts();
    let plugin = Plugin::start(&h1, &dir, "plug");
    h1.ok(&format!("docker volume create -d {} remote", plugin.name));
    run(&h1, "c1", "-v remote:/data");
    plugin.calls();
    plugin.fake("VolumeDriver.Unmount", FakeAnswer::Close);
    h1.ok("docker rm -f c1");
    plugin.answer_normally();
    // Unmounts that are still owed precede a removal.
    h1.ok("docker volume rm remote");
    let calls = plugin.calls();
    let unmounts = calls.iter().filter(|call| call.0 == "VolumeDriver.Unmount");
    assert_eq!(unmounts.count(), 1, "{calls:?}");
    lab.assert_clean();
}

#[lab::test(full)]
fn a_plugins_error_does_not_mean_that_it_lacks_a_volume() {
    if skip_on_docker("dockerd creates a local volume instead") {
        return;
    }
    let sockets = tempfile::tempdir().unwrap();
    let dir = plugin_dir(&sockets);
    let lab = TestLab::with_flags(&[1], &[&format!("--plugin-dir={}", dir.display())]);
    let [h1] = lab.hosts();
    let plugin = Plugin::start(&h1, &dir, "plug");
    let orders = h1.dir().join("plugin-volumes/orders");
    std::fs::create_dir_all(&orders).unwrap();
    std::fs::write(orders.join("file"), "rows").unwrap();
    let away = || FakeAnswer::Json(json!({ "Err": "the server is away" }));
    let assert_refused = |line: &str| {
        let refused = h1.sh(line);
        let error = error_text(&refused.stderr);
        assert_ne!(refused.status, 0, "{line}");
        assert!(error.contains("may have"), "{line}: {error}");
        assert!(error.contains(plugin.name.as_str()), "{line}: {error}");
    };
    let read = "docker run --rm -v orders:/data busybox cat /data/file";
    let create = format!("docker volume create -d {} orders", plugin.name);

    plugin.fake("VolumeDriver.Get", away());
    assert_refused(&create);
    plugin.fake("VolumeDriver.List", away());
    assert_refused(&create);
    assert_refused(read);
    assert_refused("docker volume inspect orders");
    assert_refused("docker volume rm -f orders");
    assert!(!plugin.methods().contains(&"VolumeDriver.Create".to_owned()));
    h1.ok("docker run --rm --volume-driver local -v own:/data -v /anonymous busybox true");

    plugin.answer_normally();
    assert_eq!(h1.ok(read), "rows");
    lab.assert_clean();
}

#[lab::test(full)]
fn requests_that_wait_for_a_hanging_plugin_hold_up_nobody_and_end_with_their_clients() {
    if skip_on_docker("dockerd's requests go on waiting") {
        return;
    }
    let sockets = tempfile::tempdir().unwrap();
    let dir = plugin_dir(&sockets);
    let lab = TestLab::with_flags(&[1], &[&format!("--plugin-dir={}", dir.display())]);
    let [h1] = lab.hosts();
    let plugin = Plugin::start(&h1, &dir, "plug");
    plugin.fake("VolumeDriver.Create", FakeAnswer::Hang);
    let socket = h1.socket();
    // Each request has created an anonymous volume when it comes to the plugin's.
    let anonymous = json!({"Type": "volume", "Target": "/own"});
    let shared = json!({"Type": "volume", "Target": "/cache", "Source": "cache", "VolumeOptions": {"DriverConfig": {"Name": plugin.name}}});
    let create = |mounts| {
        let body = json!({"Image": "busybox", "Cmd": ["true"], "HostConfig": {"Mounts": mounts}})
            .to_string();
        let head =
            "POST /containers/create HTTP/1.1\r\nHost: engine\r\nContent-Type: application/json";
        let mut client = UnixStream::connect(&socket).unwrap();
        write!(
            client,
            "{head}\r\nContent-Length: {}\r\n\r\n{body}",
            body.len()
        )
        .unwrap();
        client
    };
    let mut clients = vec![create(json!([shared]))];
    plugin.wait_for("VolumeDriver.Create", |_| true);
    clients.extend((0..10).map(|_| create(json!([anonymous, shared]))));
    clients.extend((0..550).map(|_| create(json!([shared]))));
    let count = |folder: &str| {
        std::fs::read_dir(h1.dir().join("data").join(folder)).map_or(0, Iterator::count)
    };
    wait_until(25, "all requests wait", || {
        count("containers") == clients.len()
    });
    h1.ok("timeout 20 docker run --rm --network none -v own:/data busybox true");

    drop(clients);
    wait_until(20, "only the call that was sent waits", || {
        count("containers") <= 1
    });
    drop(plugin);
    wait_until(20, "no request waits", || count("containers") == 0);
    assert_eq!(h1.ok("docker volume ls -q"), "own");
    h1.ok("docker volume rm own");
    lab.assert_clean();
}

#[lab::test(full)]
fn volumes_that_cannot_be_listed_are_not_missing() {
    if skip_on_docker("the test changes Pontoon's folders") {
        return;
    }
    let sockets = tempfile::tempdir().unwrap();
    let dir = plugin_dir(&sockets);
    let lab = TestLab::with_flags(&[1], &[&format!("--plugin-dir={}", dir.display())]);
    let [h1] = lab.hosts();
    let plugin = Plugin::start(&h1, &dir, "plug");
    let driver = plugin.name.clone();
    h1.ok("docker volume create fine && docker volume create --label a=b damaged");
    h1.ok(&format!("docker volume create -d {driver} remote"));
    std::fs::write(h1.dir().join("data/volumes/damaged/labels.json"), "{").unwrap();
    drop(plugin);

    let api =
        |path: &str| format!("curl -s --unix-socket ${{DOCKER_HOST#unix://}} http://engine{path}");
    let listed = h1.json(&api("/volumes"));
    assert_eq!(listed["Volumes"].as_array().unwrap().len(), 1, "{listed}");
    let warnings = listed["Warnings"].to_string();
    assert!(
        warnings.contains("volume damaged") && warnings.contains(&driver),
        "{warnings}"
    );
    assert_eq!(
        h1.ok(&api("/volumes/remote -o /dev/null -w '%{http_code}'")),
        "503"
    );
    h1.ok("docker volume rm --force fine damaged remote");
    lab.assert_clean();
}

/// Starts a host with a volume plugin. Returns `None` under dockerd.
fn host_with_plugin() -> Option<(TestLab, Host, Plugin)> {
    if skip_on_docker("the test reads Pontoon's folders") {
        return None;
    }
    let lab = TestLab::without_daemons(&[1]);
    let [host] = lab.hosts();
    let dir = host.dir().join("plugins");
    start_pontoon(&host, &[&format!("--plugin-dir={}", dir.display())]);
    host.import_busybox().unwrap();
    let plugin = Plugin::start(&host, &dir, "plug");
    Some((lab, host, plugin))
}

#[lab::test(quick)]
fn each_mount_has_an_id_of_its_own_that_outlasts_the_daemon() {
    let Some((lab, h1, plugin)) = host_with_plugin() else {
        return;
    };
    let points = h1.dir().join("points");
    std::fs::create_dir(&points).unwrap();
    // Like many plugins, it mounts at a folder that is named after the id.
    let folder = points.clone();
    plugin.intercept(move |method, body, usual| {
        let point = folder.join(body["ID"].as_str().unwrap_or_default());
        let mut answer = usual();
        if method == "VolumeDriver.Mount" {
            let _ = std::fs::remove_file(&point);
            std::os::unix::fs::symlink(answer["Mountpoint"].as_str().unwrap(), &point).unwrap();
            answer = json!({"Mountpoint": point});
        } else if method == "VolumeDriver.Unmount" {
            let _ = std::fs::remove_file(&point);
        }
        FakeAnswer::Json(answer)
    });
    let driver = format!("--network none --volume-driver {}", plugin.name);
    run(
        &h1,
        "c1",
        &format!("{driver} -v config:/config -v data:/data"),
    );
    h1.ok("docker exec c1 touch /config/settings /data/rows");
    let files = h1.ok(&format!(
        "cd {}/plugin-volumes && echo */*",
        h1.dir().display()
    ));
    assert_eq!(files, "config/settings data/rows");
    h1.ok("docker restart c1");
    let mounts = plugin.bodies("VolumeDriver.Mount");
    let ids = BTreeSet::from_iter(mounts.iter().map(|body| body["ID"].to_string()));
    assert_eq!(ids.len(), 4, "{mounts:?}");

    h1.kill_daemon().unwrap();
    h1.restart_daemon().unwrap();
    h1.ok("docker rm -f c1");
    assert_eq!(points.read_dir().unwrap().count(), 0);

    // Release 0.6.0 stored no id, and sent the container's.
    let id = run(&h1, "c2", &format!("{driver} -v data:/data"));
    h1.stop_daemon().unwrap();
    std::fs::remove_dir_all(h1.dir().join(format!("data/containers/{id}/mount-ids"))).unwrap();
    h1.start_daemon().unwrap();
    plugin.calls();
    h1.ok("docker rm -f c2");
    assert_eq!(
        plugin.bodies("VolumeDriver.Unmount"),
        [json!({"Name": "data", "ID": id})]
    );
    lab.assert_clean();
}

#[lab::test(quick)]
fn a_plugins_volume_can_have_the_name_of_a_share() {
    let Some((lab, h1, plugin)) = host_with_plugin() else {
        return;
    };
    let folders = || h1.ok(&format!("ls -A {}/data/volumes", h1.dir().display()));
    for (name, folder) in [("gv0/wiki", "gv0%2Fwiki"), ("x#size=3", "x%23size%3D3")] {
        let refused = h1.sh(&format!("docker volume create '{name}'")).stderr;
        assert!(
            refused.contains("invalid characters for a local volume"),
            "{refused}"
        );
        h1.ok(&format!(
            "docker volume create -d {} --label a=b '{name}'",
            plugin.name
        ));
        assert_eq!(folders(), folder);
        h1.ok(&format!(
            "docker run --rm --network none -v '{name}:/v' busybox touch /v/page"
        ));
        assert!(
            h1.dir()
                .join("plugin-volumes")
                .join(name)
                .join("page")
                .exists()
        );
        assert_eq!(
            h1.ok(&format!(
                "docker volume inspect -f {{{{.Labels.a}}}} '{name}'"
            )),
            "b"
        );
        h1.ok(&format!("docker volume rm '{name}'"));
        assert_eq!(folders(), "");
    }
    // No name leads out of the folder of volumes.
    h1.ok(&format!(
        "docker volume create -d {} ../escaped",
        plugin.name
    ));
    assert_eq!(folders(), "%2E.%2Fescaped");
    assert!(!h1.dir().join("data/escaped").exists());
    lab.assert_clean();
}

/// A disk has one user at a time, and an update creates the next container while the last one runs.
#[lab::test(quick)]
fn a_new_container_mounts_only_volumes_that_its_image_can_fill() {
    let Some((lab, h1, plugin)) = host_with_plugin() else {
        return;
    };
    let driver = &plugin.name;
    h1.ok(&format!("docker create --name c1 --volume-driver {driver} -v disk:/data -v filled:/usr/bin busybox true"));
    let mounts = plugin.bodies("VolumeDriver.Mount");
    assert_eq!(
        Value::from_iter(mounts.iter().map(|body| body["Name"].clone())),
        json!(["filled"])
    );
    assert_eq!(plugin.bodies("VolumeDriver.Unmount"), mounts);
    assert!(h1.dir().join("plugin-volumes/filled/env").is_symlink());
    lab.assert_clean();
}

/// local-persist refuses a call without a body, and netshare answers `null` for a volume that it lacks.
#[lab::test(quick)]
fn plugins_with_old_go_helpers_work() {
    let Some((lab, h1, plugin)) = host_with_plugin() else {
        return;
    };
    plugin.intercept(|method, body, usual| {
        if method.starts_with("VolumeDriver.") && body.is_null() {
            return FakeAnswer::status(400, "EOF");
        }
        let answer = usual();
        FakeAnswer::Json(if answer["Err"].is_string() {
            Value::Null
        } else {
            answer
        })
    });
    h1.ok(&format!("docker volume create -d {} rows", plugin.name));
    assert_eq!(
        h1.ok("docker volume ls --format '{{.Name}} {{.Scope}}'"),
        "rows global"
    );

    // A plugin without `List` does not hold up the volumes of others.
    plugin.fake(
        "VolumeDriver.Get",
        FakeAnswer::status(500, r#"{"Err":"no such volume"}"#),
    );
    plugin.fake(
        "VolumeDriver.List",
        FakeAnswer::status(404, "404 page not found"),
    );
    h1.ok("docker volume create own");
    assert!(h1.dir().join("data/volumes/own/_data").exists());
    lab.assert_clean();
}
