//! Log drivers that send the log to a receiver: to rsyslog, to systemd's journal, and to sockets of the tests.

use std::io::Read;
use std::os::unix::net::UnixListener;

use crate::common::background::Background;
use crate::common::{
    Shell as _, TestLab, eventually_eq, skip_on_docker, skip_part_on_docker, start_daemon,
    wait_until,
};
use lab::Host;

/// Starts rsyslog on the host. It writes what it gets to `syslog` in the host's folder, and listens in every way: by TLS on
/// the port 6000 above the given one.
fn start_rsyslog(host: &Host, port: u16) -> Background {
    let dir = host.dir();
    let dir = dir.display();
    // Without its configuration, openssl does not mark the certificate as that of an authority.
    std::fs::write(
        host.dir().join("req.cnf"),
        "[req]\ndistinguished_name=name\n[name]\n",
    )
    .unwrap();
    host.ok(&format!(
        "test -e {dir}/cert.pem || openssl req -config {dir}/req.cnf -newkey rsa:2048 -nodes -x509 -subj /CN=logs \
         -addext subjectAltName=DNS:localhost -keyout {dir}/key.pem -out {dir}/cert.pem 2>&1"
    ));
    let tls_port = port + 6000;
    let config = format!(
        r#"
global(workDirectory="{dir}" defaultNetstreamDriverCAFile="{dir}/cert.pem"
       defaultNetstreamDriverCertFile="{dir}/cert.pem" defaultNetstreamDriverKeyFile="{dir}/key.pem")
module(load="imudp") input(type="imudp" port="{port}")
module(load="imptcp") input(type="imptcp" port="{port}")
module(load="imtcp" streamDriver.name="gtls" streamDriver.mode="1" streamDriver.authMode="anon") input(type="imtcp" port="{tls_port}")
module(load="imuxsock" sysSock.use="off") input(type="imuxsock" socket="{dir}/log.sock")
template(name="line" type="string" string="%syslogfacility-text%.%syslogseverity-text% %programname% %msg:::drop-last-lf%\n")
action(type="omfile" file="{dir}/syslog" template="line")
"#
    );
    std::fs::write(host.dir().join("rsyslog.conf"), config).unwrap();
    let started = Background::start(host, &format!("rsyslogd -n -f {dir}/rsyslog.conf -i NONE"));
    wait_until(30, "rsyslog listens", || {
        host.sh(&format!("ss -lnt | grep -q :{tls_port}")).status == 0
    });
    started
}

fn syslog(host: &Host) -> String {
    let text = std::fs::read_to_string(host.dir().join("syslog")).unwrap_or_default();
    let lines = text
        .lines()
        .map(|line| line.split_whitespace().collect::<Vec<_>>().join(" "));
    let mut lines: Vec<String> = lines.collect();
    lines.sort();
    lines.join("\n")
}

#[lab::test(full)]
fn syslog_gets_every_line_by_every_transport_also_those_it_missed() {
    let lab = TestLab::new(&[1]);
    let [h1] = lab.hosts();
    let dir = h1.dir();
    let dir = dir.display();
    let rsyslog = start_rsyslog(&h1, 514);
    let mut expected = Vec::new();
    for (name, options) in [
        (
            "udp",
            "syslog-address=udp://127.0.0.1 --log-opt syslog-facility=local3",
        ),
        (
            "tcp",
            "syslog-address=tcp://127.0.0.1:514 --log-opt syslog-format=rfc5424micro --log-opt syslog-facility=19",
        ),
        (
            "tls",
            &format!(
                "syslog-address=tcp+tls://localhost:6514 --log-opt syslog-tls-ca-cert={dir}/cert.pem \
                 --log-opt syslog-format=rfc5424 --log-opt syslog-facility=local3"
            ),
        ),
        (
            "unix",
            &format!("syslog-address=unixgram://{dir}/log.sock --log-opt syslog-facility=local3"),
        ),
    ] {
        // The container is gone before all of its log is sent.
        h1.ok(&format!(
            "docker run --rm --name {name} --log-driver syslog --log-opt {options} --log-opt tag={{{{.Name}}}} \
             busybox sh -c 'echo good; echo bad >&2'"
        ));
        expected.push(format!("local3.err {name} bad"));
        expected.push(format!("local3.info {name} good"));
    }
    h1.ok(
        "docker run --log-driver syslog --log-opt syslog-address=udp://127.0.0.1 --log-opt tag=open busybox printf no-newline",
    );
    expected.push("daemon.info open no-newline".to_owned());
    expected.sort();
    eventually_eq(10, expected.join("\n"), || syslog(&h1));
    if skip_part_on_docker() {
        return lab.assert_clean();
    }

    // While rsyslog is away, the container goes on, and the log is there. A new daemon sends what the old one could not.
    // rsyslog cannot listen on the same port again while old connections wait in the kernel.
    drop(rsyslog);
    std::fs::remove_file(h1.dir().join("syslog")).unwrap();
    h1.ok(
        "docker run --name late --log-driver syslog --log-opt syslog-address=tcp://127.0.0.1:1514 --log-opt syslog-format=rfc3164 \
         --log-opt tag=late busybox seq 1000 1999",
    );
    assert_eq!(h1.ok("docker logs --tail 1 late"), "1999");
    h1.kill_daemon().unwrap();
    let _rsyslog = start_rsyslog(&h1, 1514);
    start_daemon(&h1, &[]);
    let all: Vec<String> = (1000..2000)
        .map(|n| format!("daemon.info late {n}"))
        .collect();
    eventually_eq(20, all.join("\n"), || syslog(&h1));
    lab.assert_clean();
}

#[lab::test(full)]
fn fluentd_gets_records_and_confirms_them() {
    let lab = TestLab::new(&[1]);
    let [h1] = lab.hosts();
    let socket = h1.dir().join("fluentd.sock");
    let listener = UnixListener::bind(&socket).unwrap();
    h1.ok(&format!(
        "docker run -d --name c1 --log-driver fluentd --log-opt fluentd-address=unix://{} --log-opt tag=docker.{{{{.Name}}}} \
         --log-opt labels=tier --label tier=front --log-opt env=COLOR -e COLOR=blue busybox echo hello",
        socket.display()
    ));
    let mut stream = listener.accept().unwrap().0;
    let mut packet = vec![0; 4096];
    let length = stream.read(&mut packet).unwrap();
    let text = String::from_utf8_lossy(&packet[..length]).into_owned();
    let strings = [
        "docker.c1",
        "container_name",
        "/c1",
        "source",
        "stdout",
        "log",
        "hello",
        "tier",
        "front",
        "COLOR",
        "blue",
    ];
    for part in strings {
        assert!(text.contains(part), "{part}: {text:?}");
    }
    lab.assert_clean();
}

#[lab::test(full)]
fn a_running_container_with_options_that_are_now_refused_keeps_its_log_and_stops() {
    if skip_on_docker("it edits Pontoon's database") {
        return;
    }
    let lab = TestLab::new(&[1]);
    let [h1] = lab.hosts();
    let socket = h1.dir().join("fluentd.sock");
    let listener = UnixListener::bind(&socket).unwrap();
    let id = h1.ok(&format!(
        "docker run -d --log-driver fluentd --log-opt fluentd-address=unix://{} --log-opt tag=OLD-TAG --stop-signal SIGWINCH \
         busybox sh -c 'trap \"exit 7\" TERM; until [ -e /go ]; do sleep 0.1; done; echo hello; while sleep 0.1; do :; done'",
        socket.display()
    ));
    h1.stop_daemon().unwrap();
    let file = h1.dir().join("data/engine.redb");
    let database = disk::Database::open(&file, engine::database_options()).unwrap();
    let table = disk::Table::new("containers");
    let records = database.entries(table).unwrap().json::<serde_json::Value>();
    let record = records.unwrap()[0].1.to_string();
    let record = record.replace("OLD-TAG", "{{truncate .ContainerCreated 10}}");
    let record: serde_json::Value = record.replace("SIGWINCH", "RTMIN-3").parse().unwrap();
    database.set_json(table, &id, Some(&record)).unwrap();
    drop(database);
    start_daemon(&h1, &[]);

    h1.ok(&format!("docker exec {id} touch /go"));
    listener.set_nonblocking(true).unwrap();
    let mut packet = vec![0; 4096];
    wait_until(20, "the line arrives", || {
        let accepted = listener.accept();
        accepted.is_ok_and(|(mut stream, _)| stream.read(&mut packet).unwrap() > 0)
    });
    let text = String::from_utf8_lossy_owned(packet);
    assert!(
        text.contains("hello") && !text.contains("OLD-TAG"),
        "{text:?}"
    );
    assert_eq!(
        h1.ok(&format!("docker stop {id} >/dev/null && docker wait {id}")),
        "7"
    );
    lab.assert_clean();
}

#[lab::test(full)]
fn gelf_gets_json_by_tcp() {
    let lab = TestLab::new(&[1]);
    let [h1] = lab.hosts();
    // At the end of its input, nc would close its half of the connection.
    let listener = Background::start(&h1, "sh -c 'sleep 60 | busybox nc -l -p 12201'");
    wait_until(5, "the receiver listens", || {
        h1.sh("ss -lnt | grep -q :12201").status == 0
    });
    h1.ok(
        "docker run -d --name c1 --log-driver gelf --log-opt gelf-address=tcp://127.0.0.1:12201 --log-opt env=COLOR \
         -e COLOR=blue busybox sh -c 'echo oops >&2'",
    );
    wait_until(10, "a message", || listener.output().ends_with('\0'));
    let output = listener.output();
    let message: serde_json::Value = serde_json::from_str(output.trim_end_matches('\0')).unwrap();
    for (name, value) in [
        ("version", "1.1"),
        ("short_message", "oops"),
        ("_container_name", "c1"),
        ("_image_name", "busybox"),
        ("_COLOR", "blue"),
    ] {
        assert_eq!(message[name], value);
    }
    assert_eq!(message["level"], 3);
    // Docker connects to the receiver again, which has ended.
    if !skip_part_on_docker() {
        assert_eq!(h1.ok("docker logs c1 2>&1"), "oops");
    }
    lab.assert_clean();
}

#[lab::test(full)]
fn options_of_log_drivers_are_checked() {
    let lab = TestLab::new(&[1]);
    let [h1] = lab.hosts();
    for (options, error) in [
        (
            "syslog --log-opt nope=1",
            "unknown log opt 'nope' for syslog log driver",
        ),
        (
            "syslog --log-opt syslog-address=http://x",
            "unsupported scheme: 'http'",
        ),
        (
            "syslog --log-opt syslog-facility=nope",
            "invalid syslog facility",
        ),
        (
            "syslog --log-opt syslog-format=nope",
            "Invalid syslog format",
        ),
        ("gelf", "gelf-address is a required parameter"),
        (
            "gelf --log-opt gelf-address=http://x:1",
            "gelf: endpoint needs to be TCP or UDP",
        ),
        (
            "fluentd --log-opt fluentd-address=http://x",
            "unsupported scheme: 'http'",
        ),
        (
            "journald --log-opt max-size=1m",
            "unknown log opt 'max-size' for journald log driver",
        ),
        ("nope", "logger: no log driver named 'nope' is registered"),
    ] {
        // 20.10 has other texts for these.
        if (options.contains("http://") || options == "nope") && skip_part_on_docker() {
            continue;
        }
        let run = h1.sh(&format!(
            "docker run --rm --log-driver {options} busybox true"
        ));
        assert!(run.stderr.contains(error), "{options}: {}", run.stderr);
        assert_eq!(run.status, 125);
    }
    // Without its own log, the container has no copy on this host for `docker logs`.
    h1.ok(
        "docker run -d --name c1 --log-driver syslog --log-opt syslog-address=udp://127.0.0.1 --log-opt cache-disabled=true \
         busybox true",
    );
    let logs = h1.sh("docker logs c1").stderr;
    assert!(
        logs.contains("configured logging driver does not support reading"),
        "{logs}"
    );
    lab.assert_clean();
}
