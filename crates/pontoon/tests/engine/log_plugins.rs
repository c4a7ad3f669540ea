//! Log drivers that are plugins.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use lab::Host;
use serde_json::{Value, json};

use crate::common::background::Background;
use crate::common::{Shell as _, TestLab, eventually_eq, skip_on_docker, start_daemon, wait_until};

const SCRIPT: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/engine/log_plugin.py");

/// The folder of a plugin named `shipper`, with its socket and its output.
struct Shipper(tempfile::TempDir);

impl Shipper {
    fn new() -> Self {
        Self(tempfile::tempdir().unwrap())
    }

    fn file(&self, name: &str) -> PathBuf {
        self.0.path().join(name)
    }

    fn flag(&self) -> String {
        format!("--plugin-dir={}", self.0.path().display())
    }

    fn start(&self, host: &Host) -> Background {
        let dir = self.0.path().display();
        let line = format!("python3 {SCRIPT} {dir}/shipper.sock {dir}/output");
        let plugin = Background::start(host, &line);
        wait_until(20, "the plugin listens", || plugin.lines() > 0);
        plugin
    }

    /// The calls and entries whose `field` has this value.
    fn notes(&self, field: &str, value: &str) -> Vec<Value> {
        let text = std::fs::read_to_string(self.file("output")).unwrap();
        let notes = text.lines().flat_map(serde_json::from_str::<Value>);
        notes.filter(|note| note[field] == value).collect()
    }

    fn lines(&self, container: &str) -> Vec<String> {
        let entries = self.notes("name", &format!("/{container}"));
        entries.iter().map(|entry| text(&entry["line"])).collect()
    }

    /// The FIFOs that a method was called with.
    fn fifos(&self, method: &str) -> BTreeSet<String> {
        let calls = self.notes("call", &format!("LogDriver.{method}"));
        calls.iter().map(|call| text(&call["File"])).collect()
    }

    fn assert_no_fifo_is_left(&self) {
        for fifo in self.fifos("StartLogging") {
            wait_until(10, "the FIFO is gone", || !Path::new(&fifo).exists());
        }
    }
}

fn text(value: &Value) -> String {
    value.as_str().unwrap().to_owned()
}

#[lab::test(full)]
fn a_log_plugin_gets_each_run_of_a_container() {
    if skip_on_docker("dockerd has no --plugin-dir") {
        return;
    }
    let shipper = Shipper::new();
    let lab = TestLab::with_flags(&[1], &[&shipper.flag()]);
    let [h1] = lab.hosts();
    let _plugin = shipper.start(&h1);
    let script =
        r#"echo one; echo; head -c 20000 /dev/zero | tr "\0" x; echo; sleep 1; printf oops >&2"#;
    h1.ok(&format!(
        "docker run --name c1 --log-driver shipper --log-opt url=there --log-opt cache-max-size=9m -e A=b -l tier=front busybox sh -c '{script}'"
    ));
    eventually_eq(10, 1, || shipper.fifos("StopLogging").len());
    assert_eq!(shipper.fifos("StopLogging"), shipper.fifos("StartLogging"));
    let entries = shipper.notes("name", "/c1");
    let seen = entries.iter();
    let seen = seen.map(|e| json!([e["source"], text(&e["line"]).len(), e["part"]]));
    let expected = json!([
        ["stdout", 3, [0, 0, 0]],
        ["stdout", 0, [0, 0, 0]],
        ["stdout", 16384, [1, 1, 0]],
        ["stdout", 3616, [1, 2, 1]],
        ["stderr", 4, [0, 0, 0]],
    ]);
    assert_eq!(Value::from_iter(seen), expected);
    let now: i64 = h1.ok("date +%s").parse().unwrap();
    let seconds = entries[0]["time"].as_i64().unwrap() / 1_000_000_000;
    assert!((now - 300..=now).contains(&seconds), "{seconds}");
    let info = &shipper.notes("call", "LogDriver.StartLogging")[0]["Info"];
    let inspect = |field: &str| h1.ok(&format!("docker inspect -f '{{{{.{field}}}}}' c1"));
    for (field, value) in [
        // Loki's plugin refuses options that it does not know, such as those of the engine's buffer.
        ("Config", json!({"url": "there"})),
        ("ContainerID", json!(inspect("Id"))),
        ("ContainerImageID", json!(inspect("Image"))),
        ("ContainerCreated", json!(inspect("Created"))),
        ("ContainerImageName", json!("busybox")),
        ("ContainerEntrypoint", json!("sh")),
        ("ContainerArgs", json!(["-c", script])),
        ("ContainerLabels", json!({"tier": "front"})),
    ] {
        assert_eq!(info[field], value, "{field}");
    }
    assert_eq!(info["ContainerEnv"][0], "A=b");
    assert_eq!(h1.ok("docker logs c1 2>/dev/null | head -1"), "one");

    // The next run has its own stream, with only its own lines.
    h1.ok("docker rename c1 c2 && docker start -a c2");
    eventually_eq(10, 2, || shipper.fifos("StopLogging").len());
    assert_eq!(shipper.lines("c2"), shipper.lines("c1"));

    // The container is gone before all of its log is sent.
    h1.ok("docker run --rm -d --name many --log-driver shipper busybox seq 20000");
    let numbers: Vec<String> = (1..=20000).map(|n| n.to_string()).collect();
    eventually_eq(60, 3, || shipper.fifos("StopLogging").len());
    assert!(shipper.lines("many") == numbers);

    let refused =
        h1.sh("docker run --name bad --log-driver shipper --log-opt bad=1 busybox echo ran");
    for part in [
        "failed to initialize logging driver",
        "plugin shipper",
        "unknown option bad",
    ] {
        assert!(refused.stderr.contains(part), "{}", refused.stderr);
    }
    assert_eq!(refused.stdout, "");
    assert_eq!(
        h1.ok("docker inspect -f '{{.State.Status}}' bad"),
        "created"
    );

    h1.ok("docker run --name bare --log-driver shipper --log-opt cache-disabled=true busybox echo hello");
    let logs = h1.sh("docker logs bare").stderr;
    assert!(logs.contains("does not support reading"), "{logs}");
    std::fs::write(shipper.file("reads-logs"), "").unwrap();
    assert_eq!(h1.ok("docker logs bare"), "hello");
    shipper.assert_no_fifo_is_left();
    lab.assert_clean();
}

#[lab::test(full)]
fn a_log_plugin_gets_the_lines_that_it_missed_and_blocks_nobody() {
    if skip_on_docker("dockerd blocks the container, and loses lines") {
        return;
    }
    let shipper = Shipper::new();
    let flag = shipper.flag();
    let flags = [&flag, "--log-driver=shipper", "--log-opt=cache-max-file=3"];
    let lab = TestLab::with_flags(&[1], &flags);
    let [h1] = lab.hosts();

    // The default driver is not installed yet.
    let early = h1.sh("docker run busybox true").stderr;
    assert!(early.contains("no log driver named 'shipper'"), "{early}");
    assert_eq!(h1.ok("docker ps -aq"), "");
    h1.ok("docker run --name early --log-driver json-file busybox true");
    assert_eq!(
        h1.ok("docker inspect -f '{{.HostConfig.LogConfig}}' early"),
        "{json-file map[cache-max-file:3]}"
    );
    assert_eq!(h1.ok("docker info -f {{.LoggingDriver}}"), "shipper");

    let plugin = shipper.start(&h1);
    let pause = shipper.file("pause");
    let option = format!("--log-opt wait-for-removal={}", pause.display());
    h1.ok(&format!(
        "docker run -d --name c1 {option} busybox sleep 300"
    ));
    let print = |from: u32, to: u32| {
        h1.ok(&format!(
            "docker exec c1 sh -c 'seq {from} {to} >/proc/1/fd/1'"
        ));
    };
    let expect_all = |last: u32| {
        let all: BTreeSet<String> = (1..=last).map(|n| n.to_string()).collect();
        wait_until(
            60,
            &format!("the plugin has the lines up to {last}"),
            || BTreeSet::from_iter(shipper.lines("c1")) == all,
        );
    };
    print(1, 10);
    expect_all(10);

    // The plugin reads nothing of much more than a pipe holds, and then dies.
    std::fs::write(&pause, "").unwrap();
    print(11, 30000);
    h1.ok("docker run --rm --name other busybox echo hello");
    eventually_eq(10, vec!["hello".to_owned()], || shipper.lines("other"));
    eventually_eq(10, "30000".to_owned(), || h1.ok("docker logs --tail 1 c1"));
    assert!(shipper.lines("c1").len() <= 11);
    drop(plugin);
    std::fs::remove_file(&pause).unwrap();
    let _plugin = shipper.start(&h1);
    expect_all(30000);
    let log = std::fs::read_to_string(h1.log()).unwrap();
    assert!(log.contains("send to log plugin shipper"), "{log}");

    // The container prints while the daemon is away, and another one exits.
    let gate = shipper.0.path().display();
    h1.ok(&format!(
        "docker run -d --name job -v {gate}:/gate busybox sh -c 'while ! test -e /gate/go; do sleep 0.1; done; echo done'"
    ));
    let pid = |name: &str| h1.ok(&format!("docker inspect -f '{{{{.State.Pid}}}}' {name}"));
    let (printer, job) = (pid("c1"), pid("job"));
    h1.kill_daemon().unwrap();
    h1.ok(&format!(
        "seq 30001 30010 >/proc/{printer}/fd/1; touch {gate}/go"
    ));
    wait_until(10, "the job ends", || {
        !Path::new("/proc").join(&job).exists()
    });
    start_daemon(&h1, &flags);
    expect_all(30010);
    eventually_eq(10, vec!["done".to_owned()], || shipper.lines("job"));
    assert!(shipper.lines("c1").len() <= 30010 + 2000);

    h1.ok("docker rm -f c1");
    eventually_eq(10, shipper.fifos("StartLogging"), || {
        shipper.fifos("StopLogging")
    });
    shipper.assert_no_fifo_is_left();
    lab.assert_clean();
}

#[lab::test(full)]
fn a_default_without_cache_spares_the_other_built_in_drivers() {
    if skip_on_docker("dockerd passes the option on") {
        return;
    }
    let lab = TestLab::with_flags(
        &[1],
        &["--log-driver=fluentd", "--log-opt=cache-disabled=true"],
    );
    let [h1] = lab.hosts();
    h1.ok("docker run --name c1 --log-driver gelf --log-opt gelf-address=udp://127.0.0.1:12201 busybox echo hello");
    assert_eq!(h1.ok("docker logs c1"), "hello");
    lab.assert_clean();
}
