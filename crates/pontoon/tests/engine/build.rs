//! Images are built by plain `docker build`: stages, arguments, networks, the cache, failures, and a client that leaves.

use lab::Host;

use crate::common::container::run;
use crate::common::{Shell as _, TestLab, eventually_eq, skip_part_on_docker};

/// Writes files of a build context, `<host's folder>/<folder>/<name>`, and returns the folder.
fn context(host: &Host, folder: &str, files: &[(&str, &str)]) -> String {
    let folder = host.dir().join(folder);
    std::fs::create_dir_all(&folder).unwrap();
    for (name, text) in files {
        std::fs::write(folder.join(name), text).unwrap();
    }
    folder.display().to_string()
}

const STAGES: &str = r#"
ARG BASE=nothing
FROM ${BASE}:latest AS busybox
ARG GREETING
RUN echo "$GREETING" >/greeting && wget -qO /page http://web:8080/page
FROM busybox:latest
COPY --from=busybox /greeting /page /
COPY . /context/
HEALTHCHECK CMD true
CMD ["cat", "/greeting", "/page"]
"#;

#[lab::test(full)]
fn stages_arguments_and_networks() {
    let lab = TestLab::new(&[1]);
    let [host] = lab.hosts();
    host.ok("docker network create inner");
    run(&host, "web", "--network inner");
    host.ok("docker exec web sh -c 'echo from the network >/tmp/page; httpd -p 8080 -h /tmp'");
    let files = [
        ("Dockerfile", STAGES),
        ("kept", "1"),
        ("secret", "2"),
        (".dockerignore", "secret\n"),
    ];
    let folder = context(&host, "app", &files);
    let build = format!(
        "docker build -t app -t example.test/app:2 --network inner --build-arg BASE=busybox --build-arg GREETING=hello \
         --label owner=me {folder} 2>/dev/null"
    );
    let output = host.ok(&build);
    for line in [
        "Successfully tagged app:latest",
        "Successfully tagged example.test/app:2",
    ] {
        assert!(output.contains(line), "{output}");
    }
    assert_eq!(host.ok("docker run --rm app"), "hello\nfrom the network");
    assert_eq!(
        host.ok("docker run --rm app ls /context"),
        "Dockerfile\nkept"
    );
    let inspect = "docker image inspect -f '{{.Id}} {{.Config.Labels.owner}} {{.Config.Healthcheck.Test}}' app";
    let image = host.ok(inspect);
    assert!(image.ends_with(" me [CMD-SHELL true]"), "{image}");

    // Nothing has changed: all of it comes from the cache.
    assert!(host.ok(&build).contains("---> Using cache"));
    assert_eq!(host.ok(inspect), image);
    let id = host.ok(&build.replace("docker build", "docker build -q"));
    assert!(image.starts_with(&id) && id.len() == 71, "{id}");
    if !skip_part_on_docker() {
        for (request, answer) in [
            (
                "build/prune?max-used-space=100000000000",
                r#""SpaceReclaimed":0"#,
            ),
            ("build/prune?min-free-space=1", r#""SpaceReclaimed":0"#),
            ("build?isolation=hyperv", "isolation is not supported"),
            ("build?version=3", "invalid version"),
        ] {
            let socket = host.socket();
            let got = host.ok(&format!(
                "curl -s -X POST --unix-socket {} 'http://d/{request}'",
                socket.display()
            ));
            assert!(got.contains(answer), "{request}: {got}");
        }
        let pruned = host.ok("docker builder prune -af");
        assert!(!pruned.ends_with("0B"), "{pruned}");
        assert_eq!(
            host.ok("docker run --rm app ls /context"),
            "Dockerfile\nkept"
        );
    }
    host.ok("docker rm -f web && docker network rm inner");
    lab.assert_clean();
}

#[lab::test(full)]
fn failures_and_a_killed_client_leave_nothing() {
    let lab = TestLab::new(&[1]);
    let [host] = lab.hosts();
    let build = |dockerfile: &str| {
        let folder = context(&host, "broken", &[("Dockerfile", dockerfile)]);
        host.sh(&format!("docker build {folder}"))
    };
    let failed = build("FROM busybox\nRUN echo half; exit 7\n");
    assert_eq!(failed.status, 7, "{}", failed.stderr);
    assert!(failed.stdout.contains("half\n"), "{}", failed.stdout);
    let expected = "The command '/bin/sh -c echo half; exit 7' returned a non-zero code: 7";
    assert!(failed.stderr.contains(expected), "{}", failed.stderr);
    for (dockerfile, expected) in [
        ("FROM busybox\nNOPE\n", "parse error"),
        ("FROM busybox\nCOPY missing /\n", "missing"),
    ] {
        let failed = build(dockerfile);
        assert_eq!(failed.status, 1);
        assert!(failed.stderr.contains(expected), "{}", failed.stderr);
    }

    let folder = context(
        &host,
        "slow",
        &[("Dockerfile", "FROM busybox\nRUN sleep 4321\n")],
    );
    let sleeps = || host.sh("pgrep -fx 'sleep 4321'").status == 0;
    host.ok(&format!(
        "docker build {folder} >/dev/null 2>&1 & client=$!; for i in $(seq 200); do pgrep -fx 'sleep 4321' >/dev/null && break; \
         sleep 0.1; done; pgrep -fx 'sleep 4321' >/dev/null && kill -9 $client"
    ));
    eventually_eq(10, false, sleeps);
    if !skip_part_on_docker() {
        // Neither the context nor a network is left.
        eventually_eq(10, String::new(), || {
            host.ok(&format!(
                "ls {0}/data/tmp {0}/data/containers {0}/exec/containers",
                host.dir().display()
            ))
            .lines()
            .filter(|line| !line.is_empty() && !line.ends_with(':'))
            .collect()
        });
    }
    lab.assert_clean();
}

#[lab::test(full)]
fn health_checks_keep_their_start_interval_and_buildkits_features_are_named() {
    if crate::common::skip_on_docker("Docker 20.10 has no start interval") {
        return;
    }
    let lab = TestLab::new(&[1]);
    let [host] = lab.hosts();
    let build = |dockerfile: &str| {
        let folder = context(&host, "app", &[("Dockerfile", dockerfile)]);
        host.sh(&format!("docker build -t app {folder}"))
    };
    for dockerfile in [
        "FROM busybox\nHEALTHCHECK --start-interval=2s CMD true\n",
        "FROM app\nENV A=1\n",
    ] {
        assert_eq!(build(dockerfile).status, 0, "{dockerfile}");
        let check = host.ok("docker image inspect -f '{{.Config.Healthcheck.StartInterval}}' app");
        assert_eq!(check, "2s", "{dockerfile}");
    }
    for (line, feature) in [
        ("COPY --chown=1 --link Dockerfile /", "COPY --link"),
        ("ADD --keep-git-dir=true Dockerfile /", "ADD --keep-git-dir"),
        ("ADD git@example.test:app.git /", "ADD of a Git repository"),
        ("RUN --security=insecure true", "RUN --security"),
        (
            "RUN --mount=type=secret,id=a,required=true true",
            "RUN --mount=type=secret",
        ),
        (
            "RUN --mount=type=ssh,required=true true",
            "RUN --mount=type=ssh",
        ),
        ("RUN <<EOF\ntrue\nEOF", "a here-document (<<EOF)"),
    ] {
        let error = build(&format!("FROM busybox\n{line}\n")).stderr;
        assert!(
            error.contains(&format!("{feature} needs BuildKit")),
            "{line}: {error}"
        );
    }
    lab.assert_clean();
}

#[lab::test(full)]
fn a_link_at_dev_leads_no_step_into_the_host() {
    let lab = TestLab::new(&[1]);
    let [host] = lab.hosts();
    let outside = context(&host, "outside", &[]);
    let folder = context(&host, "app", &[("Dockerfile", "FROM linked\nRUN true")]);
    let root = context(&host, "root", &[]);
    host.ok(&format!(
        "cd {root} && docker export $(docker create busybox true) | tar x --exclude dev && mkdir -p .{outside} \
         && ln -s {outside} dev && tar c . | docker import - linked"
    ));
    let output = host.sh(&format!("docker build {folder} 2>&1"));
    assert!(
        output.status == 0 || output.stdout.contains("/dev is a link"),
        "{output:?}"
    );
    assert_eq!(host.ok(&format!("ls -A {outside}")), "");
}

#[lab::test(full)]
fn an_exposed_range_is_stored_as_single_ports() {
    let lab = TestLab::new(&[1]);
    let [host] = lab.hosts();
    let dockerfile = "FROM busybox\nEXPOSE 8000-8002\nCMD [\"httpd\", \"-f\", \"-p\", \"8002\"]\n";
    let folder = context(&host, "range", &[("Dockerfile", dockerfile)]);
    host.ok(&format!("docker build -q -t range {folder} 2>/dev/null"));
    // Other engines pull this file.
    let stored = host.ok("docker save range | grep -ao '\"ExposedPorts\":{[^A-Z]*}}' | sort -u");
    assert_eq!(
        stored,
        r#""ExposedPorts":{"8000/tcp":{},"8001/tcp":{},"8002/tcp":{}}"#
    );
    host.ok("docker run -d --name range -P range");
    host.ok("curl -s -m 5 --retry 10 --retry-all-errors --retry-delay 1 $(docker port range 8002 | head -n 1)");
    host.ok("docker rm -f range");
    lab.assert_clean();
}
