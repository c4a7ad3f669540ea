//! `docker ps` and `docker inspect`.

use crate::common::container::{pid, run};
use crate::common::{
    Differences, Shell as _, TestLab, is_docker, skip_on_docker, skip_part_on_docker,
};

#[lab::test(full)]
fn ps_formats_and_filters() {
    let lab = TestLab::new(&[1]);
    let [h1] = lab.hosts();
    h1.ok("docker network create --label x=y net");
    run(
        &h1,
        "one",
        "-l tier=front --network net -p 127.0.0.1:8080:80",
    );
    run(&h1, "two", "-l tier=back");
    h1.ok("docker run --name gone busybox sh -c 'exit 3' || true");
    h1.ok("docker create --name made busybox true");
    let head = h1.ok("docker ps | head -1");
    assert_eq!(
        head.split_whitespace().collect::<Vec<_>>().join(" "),
        "CONTAINER ID IMAGE COMMAND CREATED STATUS PORTS NAMES"
    );
    let mut rows = Differences::default();
    for (options, expected) in [
        ("", "two one"),
        ("-a", "made gone two one"),
        ("-n 2", "made gone"),
        ("-l", "made"),
        ("-f status=running", "two one"),
        ("-f status=exited", "gone"),
        ("-f status=created", "made"),
        ("-a -f exited=3", "gone"),
        ("-a -f name=on", "gone one"),
        ("-a -f name=^gone$", "gone"),
        ("-a -f 'name=^(one|t.o)$'", "two one"),
        ("-a -f id=", ""),
        ("-f exited=3", ""),
        ("-f since=one", "two"),
        ("-f label=tier", "two one"),
        ("-f label=tier=front", "one"),
        ("-f network=net", "one"),
        ("-f publish=8080", "one"),
        ("-f expose=80/tcp", "one"),
        ("-a -f ancestor=busybox", "made gone two one"),
        ("-a -f before=gone", "two one"),
        ("-a -f since=gone", "made"),
        ("-a -f label=tier=none", ""),
    ] {
        let output = h1.sh(&format!("docker ps {options} --format '{{{{.Names}}}}'"));
        let names = format!(
            "{}{}",
            output.stdout.trim_end().replace('\n', " "),
            output.stderr
        );
        rows.compare(&format!("docker ps {options}"), expected, &names);
    }
    for (field, expected) in [
        ("Names", "one"),
        ("Image", "busybox"),
        ("Command", r#""sleep 3600""#),
        ("Ports", "127.0.0.1:8080->80/tcp"),
        ("State", "running"),
        ("Networks", "net"),
        ("Label \"tier\"", "front"),
    ] {
        let line = format!("docker ps -f name=^one$ --format '{{{{.{field}}}}}'");
        rows.compare(&line, expected, &h1.ok(&line));
    }
    rows.assert_none();
    let status = |name: &str| {
        h1.ok(&format!(
            "docker ps -a -f name=^{name}$ --format '{{{{.Status}}}}'"
        ))
    };
    assert!(status("one").starts_with("Up "), "{}", status("one"));
    assert!(
        status("gone").starts_with("Exited (3) "),
        "{}",
        status("gone")
    );
    assert_eq!(status("made"), "Created");
    assert_eq!(
        h1.ok("docker ps -q")
            .lines()
            .map(str::len)
            .collect::<Vec<_>>(),
        [12, 12]
    );
    assert_eq!(h1.ok("docker port one"), "80/tcp -> 127.0.0.1:8080");
    lab.assert_clean();
}

#[lab::test(full)]
fn inspect_shows_all_fields_of_a_container() {
    if skip_on_docker("the CLI needs API 1.44 for --mac-address") {
        return;
    }
    let lab = TestLab::new(&[1]);
    let [h1] = lab.hosts();
    let id = run(
        &h1,
        "c1",
        "-h host1 -l a=b -e A=b -p 8080:80 --restart unless-stopped --init=false --mac-address 02:42:ac:11:00:99",
    );
    assert_eq!(id.len(), 64);
    let c = h1.json("docker inspect -f '{{json .}}' c1");
    let pid = pid(&h1, "c1");
    let mut rows = Differences::default();
    rows.compare_json(
        &c,
        [
            ("/Id", format!("{id:?}")),
            ("/Name", r#""/c1""#.into()),
            ("/Path", r#""sleep""#.into()),
            ("/Args", r#"["3600"]"#.into()),
            ("/State/Status", r#""running""#.into()),
            ("/State/Running", "true".into()),
            ("/State/Paused", "false".into()),
            ("/State/OOMKilled", "false".into()),
            ("/State/Pid", pid),
            ("/State/ExitCode", "0".into()),
            ("/State/Error", r#""""#.into()),
            ("/State/FinishedAt", r#""0001-01-01T00:00:00Z""#.into()),
            ("/RestartCount", "0".into()),
            ("/Driver", r#""overlay2""#.into()),
            ("/Platform", r#""linux""#.into()),
            (
                "/HostConfig/NetworkMode",
                if is_docker() {
                    r#""default""#
                } else {
                    r#""bridge""#
                }
                .into(),
            ),
            (
                "/HostConfig/PortBindings",
                r#"{"80/tcp":[{"HostIp":"","HostPort":"8080"}]}"#.into(),
            ),
            (
                "/HostConfig/RestartPolicy",
                r#"{"MaximumRetryCount":0,"Name":"unless-stopped"}"#.into(),
            ),
            ("/HostConfig/Runtime", r#""runc""#.into()),
            ("/Config/MacAddress", r#""02:42:ac:11:00:99""#.into()),
            ("/Config/Hostname", r#""host1""#.into()),
            ("/Config/Labels", r#"{"a":"b"}"#.into()),
            ("/Config/Cmd", r#"["sleep","3600"]"#.into()),
            ("/Config/Image", r#""busybox""#.into()),
            ("/Config/ExposedPorts", r#"{"80/tcp":{}}"#.into()),
            ("/Mounts", "[]".into()),
            (
                "/NetworkSettings/Networks/bridge/Gateway",
                r#""172.17.0.1""#.into(),
            ),
            (
                "/NetworkSettings/Networks/bridge/IPAddress",
                r#""172.17.0.2""#.into(),
            ),
            ("/NetworkSettings/Networks/bridge/IPPrefixLen", "16".into()),
            ("/NetworkSettings/IPAddress", r#""172.17.0.2""#.into()),
        ],
    );
    rows.assert_none();
    for time in ["/Created", "/State/StartedAt"] {
        let time = c.pointer(time).unwrap().as_str().unwrap();
        assert!(
            time.starts_with("20") && time.ends_with('Z') && time.len() > 20,
            "{time}"
        );
    }
    assert!(c["Image"].as_str().unwrap().starts_with("sha256:"));
    let environment = c["Config"]["Env"].as_array().unwrap();
    assert!(environment.iter().any(|e| e == "A=b"), "{environment:?}");
    assert_eq!(
        c["NetworkSettings"]["Ports"]["80/tcp"][0]["HostPort"],
        "8080"
    );
    assert_eq!(
        c["NetworkSettings"]["SandboxID"].as_str().unwrap().len(),
        64
    );
    for file in ["HostnamePath", "HostsPath", "ResolvConfPath"] {
        assert!(
            std::path::Path::new(c[file].as_str().unwrap()).exists(),
            "{file}"
        );
    }
    let mac = c["NetworkSettings"]["Networks"]["bridge"]["MacAddress"]
        .as_str()
        .unwrap();
    assert_eq!(h1.ok("docker exec c1 cat /sys/class/net/eth0/address"), mac);
    let bridge = h1.json("docker network inspect -f '{{json .Containers}}' bridge");
    assert_eq!(bridge[&id]["Name"], "c1");
    assert_eq!(bridge[&id]["IPv4Address"], "172.17.0.2/16");
    assert_eq!(bridge[&id]["MacAddress"], mac);
    lab.assert_clean();
}

#[lab::test(full)]
fn inspect_shows_the_defaults_that_docker_fills_in() {
    let lab = TestLab::new(&[1]);
    let [h1] = lab.hosts();
    let is_v2 = std::path::Path::new("/sys/fs/cgroup/cgroup.controllers").exists();
    let cgroupns = if is_v2 { "private" } else { "host" };
    let security = "{{.HostConfig.SecurityOpt}}";
    let mounts = "{{range .Mounts}}{{.Destination}}:{{.Mode}}:{{.RW}}{{end}}";
    let mut rows = Differences::default();
    for (options, format, expected) in [
        ("", "{{.HostConfig.CgroupnsMode}}", cgroupns),
        ("--privileged", "{{.HostConfig.CgroupnsMode}}", cgroupns),
        ("", "{{json .HostConfig.SecurityOpt}}", "null"),
        ("--privileged", security, "[label=disable]"),
        ("--pid host", security, "[label=disable]"),
        (
            "--ipc host --security-opt label=disable",
            security,
            "[label=disable]",
        ),
        (
            "--mount type=tmpfs,dst=/t,tmpfs-size=1m,ro",
            mounts,
            "/t::false",
        ),
        ("--tmpfs /t/:size=1m", mounts, ""),
    ] {
        let line = format!("docker inspect -f '{format}' $(docker create {options} busybox true)");
        rows.compare(options, expected, &h1.ok(&line));
    }
    rows.assert_none();

    h1.ok("docker network create net && docker create --name job --net net --net-alias a -h a busybox true");
    let names = "docker inspect -f '{{.NetworkSettings.Networks.net.DNSNames}}' job";
    assert_eq!(h1.ok(names), "[]");
    h1.ok("docker start -a job");
    let id = h1.ok("docker ps -aqf name=^job$");
    if !skip_part_on_docker() {
        assert_eq!(h1.ok(names), format!("[job a {id}]"));

        h1.sh("docker run --name wrong --runtime runc busybox /missing");
        let error = h1.ok("docker inspect -f '{{.State.Error}}' wrong");
        assert!(error.ends_with("no such file or directory"), "{error}");
    }
    lab.assert_clean();
}

#[lab::test(full)]
fn a_users_dev_has_no_system_mounts_below_it() {
    let lab = TestLab::new(&[1]);
    let [h1] = lab.hosts();
    let dev = h1.dir().join("dev").display().to_string();
    h1.ok(&format!("mkdir {dev} && cp -a /dev/null {dev}"));
    let mounts = h1.ok(&format!(
        "docker run --rm -v {dev}:/dev busybox cut -d' ' -f2 /proc/mounts | grep ^/dev"
    ));
    assert_eq!(mounts, "/dev");
    lab.assert_clean();
}

/// Docker lists none on the last three. Proxies that were set up with release 0.5.0 take their targets from this list.
#[lab::test(full)]
fn exposed_ports_are_listed_on_any_network() {
    if skip_on_docker("Docker lists no ports on host, none and container:NAME") {
        return;
    }
    let lab = TestLab::new(&[1]);
    let [h1] = lab.hosts();
    h1.ok("docker create --name base busybox true && docker commit -c 'EXPOSE 80' base web");
    let mut rows = Differences::default();
    let expected = r#"{"80/tcp":null} [80/tcp]"#;
    for (name, network) in [
        ("own", "bridge"),
        ("on-host", "host"),
        ("offline", "none"),
        ("guest", "container:own"),
    ] {
        h1.ok(&format!(
            "docker run -d --name {name} --network {network} web sleep 3600"
        ));
        let inspected = h1.ok(&format!(
            "docker inspect -f '{{{{json .NetworkSettings.Ports}}}}' {name}"
        ));
        let listed = h1.ok(&format!(
            "docker ps -f name=^{name}$ --format '[{{{{.Ports}}}}]'"
        ));
        rows.compare(network, expected, &format!("{inspected} {listed}"));
    }
    rows.assert_none();
    lab.assert_clean();
}
