//! The settings of containers, volumes and networks.

use encodings::percent::encode;
use lab::Host;
use serde_json::{Value, json};

use super::Difference::{Accepted, OtherResult, Refused};
use super::api::{Answer, column, delete, get, post, send, text};
use super::{Grammar, compare};
use crate::common::Shell as _;

#[lab::test(full, busy)]
fn settings_are_stored_as_by_dockerd() {
    compare(prepare, STORED);
}

#[lab::test(full, busy)]
fn settings_take_effect_as_with_dockerd() {
    compare(prepare, RUN);
}

fn prepare(host: &Host) {
    host.ok("docker run -d --name up busybox sleep 3600");
}

/// Creates a container with these settings, calls `observe` with its path, and removes it.
fn with_container(host: &Host, mut config: Value, observe: impl Fn(&str) -> Answer) -> Answer {
    config["Image"] = "busybox".into();
    config["Entrypoint"] = json!(["sh", "-c"]);
    let created = post(host, "/containers/create?name=c1", &config)?;
    let path = format!("/containers/{}", text(&created["Id"]));
    let observed = observe(&path);
    delete(host, &format!("{path}?force=1&v=1"));
    observed
}

fn accepts(host: &Host, settings: Value) -> Answer {
    with_container(host, json!({"HostConfig": settings}), |_| {
        Ok("created".into())
    })
}

/// Returns what a script prints in a container with this configuration.
fn run(host: &Host, mut config: Value, script: &str) -> Answer {
    config["Cmd"] = json!([script]);
    config["Tty"] = true.into();
    with_container(host, config, |path| {
        send(host, &format!("POST {path}/start"), "")?;
        send(host, &format!("POST {path}/wait"), "")?;
        send(host, &format!("GET {path}/logs?stdout=1&details=1"), "")
    })
}

fn run_alone(host: &Host, mut settings: Value, script: &str) -> Answer {
    settings["NetworkMode"] = "none".into();
    run(host, json!({"HostConfig": settings}), script)
}

fn run_with_log_option(host: &Host, name: &str, value: &str) -> Answer {
    let settings =
        json!({"NetworkMode": "none", "LogConfig": {"Type": "json-file", "Config": {name: value}}});
    let labels = json!({"a.b": "1", "a1": "2", "é": "3"});
    run(
        host,
        json!({"HostConfig": settings, "Labels": labels}),
        "echo",
    )
}

fn bind(host: &Host, bind: &str) -> Answer {
    let dir = host.dir().join("binds").display().to_string();
    let config = json!({"HostConfig": {"Binds": [bind.replace('@', &dir)]}});
    with_container(host, config, |path| {
        let mount = &get(host, &format!("{path}/json"))?["Mounts"][0];
        let source = text(&mount["Source"]);
        let fields = ["Type", "Destination", "RW"].map(|field| text(&mount[field]));
        Ok(format!("{fields:?} {:?}", source.strip_prefix(&dir)))
    })
}

/// Sends a signal, and returns its number. The container's first process ignores it.
fn kill(host: &Host, signal: &str) -> Answer {
    let now = || format!("{:.6}", jiff::Timestamp::now().as_duration().as_secs_f64());
    let since = now();
    send(
        host,
        &format!("POST /containers/up/kill?signal={}", encode(signal)),
        "",
    )?;
    let filters = encode(r#"{"event":["kill"]}"#);
    let event = get(
        host,
        &format!("/events?since={since}&until={}&filters={filters}", now()),
    )?;
    Ok(text(&event["Actor"]["Attributes"]["signal"]))
}

/// Creates an object, and returns a field of it.
fn create(host: &Host, kind: &str, query: &str, body: Value, pointer: &str) -> Answer {
    let created = post(host, &format!("/{kind}/create?{query}"), &body)?;
    let id = text(created.get("Id").unwrap_or(&created["Name"]));
    let path = format!("/{kind}/{}", encode(&id));
    let object = get(
        host,
        &format!("{path}{}", if kind == "containers" { "/json" } else { "" }),
    );
    delete(host, &path);
    Ok(object?.pointer(pointer).map_or_default(text))
}

const NAME: &[&str] = &[
    "ε ε ε / _ . ␣",
    "a a Z 7 host",
    "ε b b - . _ / : + é ␣",
    "ε ε c .",
];
const MODE: &str = "ro rw z Z nocopy rprivate rslave cached default RO ε";

#[rustfmt::skip]
const STORED: &[Grammar] = &[
    Grammar { name: "names of containers", parts: NAME, cost: 4, known: &[],
        ask: |host, name| create(host, "containers", &format!("name={}", encode(name)), json!({"Image": "busybox", "Cmd": ["true"]}), "/Name") },
    Grammar { name: "names of volumes", parts: NAME, cost: 4, known: &[],
        ask: |host, name| create(host, "volumes", "", json!({"Name": name}), "/Name") },
    Grammar { name: "names of networks", parts: NAME, cost: 4, known: &[],
        ask: |host, name| create(host, "networks", "", json!({"Name": name, "ConfigOnly": true}), "/Name") },
    Grammar { name: "subnets", cost: 10,
        parts: &["10.9.0.0 10.9.0.0 10.9.0.0 10.9.0.5 10.09.0.0 10.9.0 ::ffff:10.9.0.0", "/24 /24 /16 /024 /33 /+24 /255.255.255.0 ε"],
        ask: |host, subnet| create(host, "networks", "", json!({"Name": "n1", "IPAM": {"Config": [{"Subnet": subnet}]}}), "/IPAM/Config/0/Subnet"),
        known: &[
            (Accepted, r"\.09|/0", "leading zeros are dropped"),
            (OtherResult, "/0", "answers have the normal form"),
            (Accepted, "^::ffff:", "it is an IPv6 subnet, which a network without IPv6 does not use"),
        ] },
    Grammar { name: "binds", cost: 2, ask: bind, known: &[],
        parts: &["ε @: @/a/: @/a/../b: @//a: vol: v: ./a: :", "/t /t /t/ /t/../u //t / t", "ε ε : : :ro, :z,", MODE] },
    Grammar { name: "signals", cost: 4, ask: kill,
        parts: &["ε ε SIG sig", "HUP usr1 Winch CLD IOT POLL RTMIN RTMIN RTMAX RTMAX 1 +1 010 32 64 65 0 -1 X", "ε ε ε +1 +15 +16 -1 -14 -15 +01 +-1 ␣"],
        known: &[(Accepted, r"RTMIN\+(16|01)|RTMAX-15|^32$", "as with kill(1), every signal of Linux can be sent")] },
    Grammar { name: "sizes", cost: 4,
        parts: &["ε 1 10 1.5 .5 1. 1e3 +1 -1 0x1 16777217", "ε ε ε ␣", "ε b k KB MiB g t p ib kk x"],
        ask: |host, size| accepts(host, json!({"LogConfig": {"Type": "json-file", "Config": {"mode": "non-blocking", "max-buffer-size": size}}})),
        known: &[(Refused, r"^(1e3|\+1)|^(10|16777217) ?[tp]|^16777217 ?g", "a size is plain digits, and below 8 PiB")] },
    // The container never starts, so nothing is sent.
    Grammar { name: "host and port", cost: 4,
        parts: &["tcp:// tcp:// udp:// ε", "127.0.0.1 localhost [::1] ::1 [::1 ε", "ε : :514 :514 :0514 :+514 :65536 :x :1:2", "ε ε ε /"],
        ask: |host, address| accepts(host, json!({"LogConfig": {"Type": "syslog", "Config": {"syslog-address": address}}})),
        known: &[
            (Refused, r"//(::1|\[::1(:|/|$))|:(65536|1:2)?$", "dockerd takes an address to which it cannot connect"),
            (Refused, "/$", "dockerd ignores a path"),
            (Accepted, r":\+", "a plus sign changes no number"),
        ] },
];

#[rustfmt::skip]
const RUN: &[Grammar] = &[
    Grammar { name: "users", cost: 16,
        parts: &["ε root nobody 0 7 007 +7 -1 65534 4294967296 x", "ε ε : :0 :nogroup :9 :x :9:9"],
        ask: |host, user| run(host, json!({"User": user, "HostConfig": {"NetworkMode": "none"}}), "id -u; id -g; id -G; echo $HOME"),
        known: &[(Refused, ":9:9", "dockerd ignores what follows a second colon")] },
    Grammar { name: "capabilities", cost: 16,
        parts: &["ε ε CAP_ cap_", "ALL all NET_ADMIN chown X", ",", "ε ε CAP_", "ALL all KILL net_raw"],
        ask: |host, pair| {
            let (add, drop) = pair.split_once(',').unwrap();
            run_alone(host, json!({"CapAdd": [add], "CapDrop": [drop]}), "grep CapEff /proc/self/status")
        },
        known: &[(Accepted, "(?i)CAP_ALL", "the prefix is optional for every name")] },
    Grammar { name: "security options", cost: 16,
        parts: &["no-new-privileges no-new-privileges no-new-privileges seccomp label x", "ε = :true =false =1 =F =yes =unconfined :disable"],
        ask: |host, option| run_alone(host, json!({"SecurityOpt": [option]}), "grep -E 'NoNewPrivs|Seccomp:' /proc/self/status"),
        known: &[(Refused, "^seccomp=$", "dockerd takes an empty profile for the default")] },
    Grammar { name: "tmpfs options", cost: 16,
        parts: &["ε ro rw exec noexec size=1m mode=700 defaults", ", , ,,", "ε ro rw exec noexec suid size=2m uid=7 x size=x"],
        ask: |host, options| run_alone(host, json!({"Tmpfs": {"/t": options}}), "grep ' /t ' /proc/mounts"),
        known: &[(Accepted, "^,|,,|,$", "an empty option has no effect")] },
    Grammar { name: "devices", cost: 16,
        parts: &["/dev/null /dev/null /dev/../dev/zero /dev/none /etc/passwd", ":", "/dev/x /x /dev/a/b", ":", "r rw rwm mr"],
        ask: |host, device| {
            let parts = Vec::from_iter(device.split(':'));
            let device = json!({"PathOnHost": parts[0], "PathInContainer": parts[1], "CgroupPermissions": parts[2]});
            run_alone(host, json!({"Devices": [device]}), &format!("stat -c '%F %t:%T %a' {}", parts[1]))
        },
        known: &[] },
    // The major number 60 is reserved for experiments. Without a driver, a permitted open fails with another error.
    Grammar { name: "device cgroup rules", cost: 16,
        parts: &["c c c b x", "␣ ␣ ␣ ␣␣", "60 60 * 060 -1", ":", "1 1 * 2 +1", "␣", "r rw rwm w x"],
        ask: |host, rule| run_alone(host, json!({"DeviceCgroupRules": [rule]}), "mknod /dev/n c 60 1; cat /dev/n"),
        known: &[(Accepted, r"  |\+", "spaces and a plus sign change no rule")] },
    Grammar { name: "extra hosts", cost: 16,
        parts: &["db db db.test a=b ε", ": : : =", "192.0.2.1 192.0.2.1 2001:DB8::1 [2001:db8::1] host-gateway 192.0.2 192.0.2.01 db ε"],
        ask: |host, entry| run(host, json!({"Hostname": "c1", "HostConfig": {"ExtraHosts": [entry]}}), "grep -E 'db|=' /etc/hosts"),
        known: &[
            (Accepted, r"^db(\.test)?=|\[", "the daemon also takes the forms of the CLI"),
            (Refused, "^a=b|^=", "as in the CLI, the name ends at an equals sign"),
            (OtherResult, "=.*:", "as in the CLI, the name ends at an equals sign"),
        ] },
    Grammar { name: "links", cost: 16,
        parts: &["up up /up none ε", "ε : :db :db :/c1/db :a/db :a:b"],
        ask: |host, link| run(host, json!({"Hostname": "c1", "HostConfig": {"Links": [link]}}), "env | grep _NAME=; grep -c up /etc/hosts"),
        known: &[(Refused, "up:$", "an alias is not empty"), (OtherResult, "^up:.*/", "the alias is the last part, also in DB_NAME")] },
    Grammar { name: "MAC addresses", cost: 16,
        parts: &["02:42:ac 02:42:AC 02-42-ac 0242.ac 2:42:ac", ":11:00:09 :11:00:09 -11-00-09 11.0009 :11:00 :11:00:0x"],
        ask: |host, mac| run(host, json!({"NetworkingConfig": {"EndpointsConfig": {"bridge": {"MacAddress": mac}}}}), "cat /sys/class/net/eth0/address"),
        known: &[(Accepted, ":.*-|-.*:", "separators may be mixed"), (Refused, r"\..*\.", "the form with dots is not supported")] },
    Grammar { name: "published ports", cost: 16,
        parts: &["8080 8080 08080 +8080 8080-8080 8081-8080 0-8080 -8080 65536 x", ":", "80 80 080 0 80-81", "/tcp /tcp /udp /TCP ε /x"],
        ask: |host, pair| {
            let (outer, inner) = pair.split_once(':').unwrap();
            let bindings = json!({inner: [{"HostIp": "127.0.0.1", "HostPort": outer}]});
            let config = json!({"Cmd": ["exec sleep 60"], "ExposedPorts": {inner: {}}, "HostConfig": {"PortBindings": bindings}});
            with_container(host, config, |path| {
                send(host, &format!("POST {path}/start"), "")?;
                let ports = &get(host, &format!("/containers/json?filters={}", encode(r#"{"name":["c1"]}"#)))?[0]["Ports"];
                Ok(["PublicPort", "PrivatePort", "Type"].map(|field| column(ports, field)).join(" "))
            })
        },
        known: &[(Accepted, r"^\+", "a plus sign changes no number"), (Refused, ":0(/|$)", "nothing can listen on port 0")] },
    Grammar { name: "regular expressions: log options", cost: 16, known: &[],
        parts: &["ε ^ (?i)", r"a A . \w [^a] \< (", r"ε $ \. \d+ **"],
        ask: |host, pattern| run_with_log_option(host, "labels-regex", pattern) },
    Grammar { name: "templates", cost: 16, known: &[],
        parts: &["{{ x{{ x␣{{-␣", r#".Name .ImageName .DaemonName .None "a" 1.50 (index␣.ContainerLabels␣"a1") (split␣.Name␣"1") (truncate␣.Name␣1)"#,
            r#"ε ε ␣|␣upper ␣|␣len ␣|␣printf␣"%q" ␣|␣printf␣"%5v" ␣|␣json ␣|␣title"#, "}} }} ␣-}}␣x }"],
        ask: |host, template| run_with_log_option(host, "tag", template) },
];
