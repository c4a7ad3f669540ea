//! Images are built by plain `docker build`: stages, arguments, networks, the cache, failures, and a client that leaves.

use lab::Host;

use crate::common::background::Background;
use crate::common::container::run;
use crate::common::{
    Shell as _, TestLab, eventually_eq, skip_on_docker, skip_part_on_docker, start_daemon,
    wait_until,
};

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
    if skip_on_docker("Docker 20.10 has no start interval") {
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
            "RUN --mount",
        ),
        ("RUN --mount=type=ssh,required=true true", "RUN --mount"),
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

/// Builds the context with the classic builder. Returns the numbers of the steps that came from the cache.
fn cached_steps(host: &Host, flags: &str) -> Vec<u32> {
    let output = host.ok(&format!("DOCKER_BUILDKIT=0 docker build {flags}"));
    let steps = output
        .split("Step ")
        .filter(|step| step.contains("Using cache"));
    steps
        .map(|step| step.split('/').next().unwrap().parse().unwrap())
        .collect()
}

#[lab::test(quick)]
fn files_arrive_with_their_owners_and_only_a_changed_source_misses_the_cache() {
    if skip_on_docker("Docker 20.10 misses its cache in the second build, which has a proxy") {
        return;
    }
    let lab = TestLab::new(&[1]);
    let [host] = lab.hosts();
    let dockerfile = "FROM busybox AS base
        RUN mkdir /real && ln -s /real /link && echo app:x:7:8::/: >>/etc/passwd && echo app:x:9: >>/etc/group
        WORKDIR /link/new
        COPY --chown=app one.txt deep/er/
        ARG WORD=default
        RUN echo $WORD >word
        ADD packed.tar.gz /unpacked
        COPY *.txt folder ./
        FROM base
        COPY --from=base /link/new/deep /kept
        ENTRYPOINT [\"stat\", \"-c\", \"%n %u:%g %a\"]";
    let folder = context(
        &host,
        "app",
        &[
            ("Dockerfile", dockerfile),
            ("one.txt", "1"),
            ("two.txt", "2"),
        ],
    );
    host.ok(&format!(
        "cd {folder} && chmod 640 one.txt && mkdir folder && ln -s /nowhere folder/dangling &&
         tar --owner 5 --group 6 --mode 600 -czf packed.tar.gz two.txt"
    ));
    let build = |flags: &str| cached_steps(&host, &format!("-t app {flags} {folder}"));
    assert_eq!(build(""), [0; 0]);
    let files =
        "/real/new/deep deep/er/one.txt /unpacked/two.txt one.txt dangling /kept /kept/er/one.txt";
    assert_eq!(
        host.ok(&format!("docker run --rm app {files}")),
        "/real/new/deep 7:9 755\ndeep/er/one.txt 7:9 640\n/unpacked/two.txt 5:6 600\none.txt 0:0 640\n\
         dangling 0:0 777\n/kept 0:0 755\n/kept/er/one.txt 7:9 640"
    );

    host.ok(&format!("touch -d 2020-01-01 {folder}/one.txt"));
    assert_eq!(
        build("--build-arg http_proxy=http://secret"),
        [2, 3, 4, 5, 6, 7, 8, 10, 11]
    );
    assert_eq!(
        build("--build-arg WORD=other --build-arg http_proxy=http://secret"),
        [2, 3, 4, 5]
    );
    assert_eq!(
        host.ok("docker run --rm --entrypoint cat app word"),
        "other"
    );
    assert!(!host.ok("docker history --no-trunc app").contains("secret"));
    host.ok(&format!("echo 3 >{folder}/two.txt"));
    assert_eq!(build(""), [2, 3, 4, 5, 6, 7]);
    host.ok(&format!("chmod 600 {folder}/one.txt"));
    assert_eq!(build(""), [2, 3]);

    // A loaded image is a cache only if the build names it.
    let id = host.ok("docker images -q app");
    host.ok(&format!(
        "docker save -o {folder}.tar app && docker rmi app && docker image prune -f"
    ));
    assert_eq!(host.ok("docker images -aq | wc -l"), "1");
    host.ok(&format!(
        "docker load -i {folder}.tar && docker tag app source"
    ));
    assert_eq!(build("--cache-from source"), [2, 3, 4, 5, 6, 7, 8, 10, 11]);
    assert_eq!(host.ok("docker images -q app"), id);
    lab.assert_clean();
}

#[lab::test(full)]
fn files_and_contexts_come_from_web_servers_and_git() {
    let lab = TestLab::new(&[1]);
    let [host] = lab.hosts();
    let dockerfile = "FROM busybox\nADD http://127.0.0.1:8080/page /\nCOPY . /context\n";
    let www = context(
        &host,
        "www",
        &[
            ("page", "text"),
            ("plain", "FROM busybox\nRUN echo plain >/page"),
        ],
    );
    context(
        &host,
        "www/source/app",
        &[
            ("Dockerfile", dockerfile),
            (".dockerignore", "secret"),
            ("secret", ""),
        ],
    );
    host.ok(&format!(
        "cd {www} && touch -d @1000000000 page && tar -C source/app -czf app.tgz . && cd source && git init -qb main &&
         git add . && git -c user.name=a -c user.email=a@example.test commit -qm a && git clone -q --bare . ../app.git &&
         git -C ../app.git update-server-info"
    ));
    let _server = Background::start(
        &host,
        &format!("busybox httpd -f -p 127.0.0.1:8080 -h {www}"),
    );
    wait_until(20, "the server listens", || {
        host.sh("curl -s 127.0.0.1:8080/page").status == 0
    });
    let build = |remote: &str| {
        host.ok(&format!(
            "curl -s -X POST --unix-socket {} 'http://d/build?t=app&nocache=1&remote=http://127.0.0.1:8080/{remote}'",
            host.socket().display()
        ))
    };
    for remote in ["app.tgz", "app.git%23main:app"] {
        let output = build(remote);
        assert!(output.contains("Successfully tagged"), "{output}");
        assert_eq!(
            host.ok("docker run --rm app stat -c '%s %a %Y' /page"),
            "4 600 1000000000"
        );
        // Docker's daemon leaves that to its clients.
        if !skip_part_on_docker() {
            assert_eq!(host.ok("docker run --rm app ls /context"), "Dockerfile");
        }
    }
    build("plain");
    assert_eq!(host.ok("docker run --rm app cat /page"), "plain");
    assert!(build("missing").contains("404"));
    lab.assert_clean();
}

#[lab::test(full)]
fn a_squashed_image_has_no_deleted_file_and_the_next_daemon_ends_an_interrupted_step() {
    if skip_on_docker("Docker squashes only as an experiment, and leaves the step's container") {
        return;
    }
    let lab = TestLab::new(&[1]);
    let [host] = lab.hosts();
    let dockerfile = "FROM busybox\nCOPY --chmod=750 key Dockerfile /\nRUN rm /key";
    let folder = context(
        &host,
        "app",
        &[("Dockerfile", dockerfile), ("key", "hush-hush")],
    );
    host.ok(&format!(
        "tar -C {folder} -c . | curl -s -T - -X POST --unix-socket {} 'http://d/build?t=app&squash=1'",
        host.socket().display()
    ));
    assert_eq!(host.ok("docker run --rm app stat -c %a /Dockerfile"), "750");
    assert_eq!(
        host.ok("docker image inspect -f '{{len .RootFS.Layers}}' app"),
        "1"
    );
    assert_eq!(host.sh("docker save app | grep -a hush-hush").status, 1);

    let _build = Background::start(
        &host,
        "sh -c \"printf 'FROM busybox\\nRUN sleep 4322' | docker build -\"",
    );
    let sleeps = || host.sh("pgrep -fx 'sleep 4322'").status == 0;
    wait_until(30, "the step runs", sleeps);
    host.kill_daemon().unwrap();
    start_daemon(&host, &[]);
    eventually_eq(20, String::new(), || host.ok("docker ps -aq"));
    assert!(!sleeps());
    lab.assert_clean();
}

#[lab::test(full)]
fn a_prune_spares_a_running_build_and_only_builds_that_name_an_image_trust_it() {
    if skip_on_docker("Docker prunes the stages of a running build") {
        return;
    }
    let lab = TestLab::new(&[1]);
    let [host] = lab.hosts();
    let dockerfile = "FROM busybox\nRUN cat /proc/sys/kernel/random/uuid >/id\nLABEL stage=first
        FROM busybox\nRUN until [ -e /go ]; do sleep 0.1; done\nCOPY --from=0 /id /";
    let folder = context(&host, "app", &[("Dockerfile", dockerfile)]);
    let mut build = Background::start(&host, &format!("docker build -t app {folder}"));
    wait_until(30, "the last stage runs", || {
        host.ok("docker ps --no-trunc").contains("until")
    });
    host.ok("docker image prune -f; docker exec $(docker ps -q) touch /go; true");
    wait_until(30, "the build ends", || build.status().is_some());
    assert_eq!(build.status(), Some(0), "{}", build.output());
    host.ok("docker image prune -f --filter label=stage=first && docker rmi app");
    assert_eq!(host.ok("docker images -aq | wc -l"), "1");

    let folder = context(
        &host,
        "app",
        &[("Dockerfile", "FROM busybox\nRUN true >/a\nRUN true >/b")],
    );
    host.ok(&format!(
        "docker build -t foreign {folder} && docker save -o {folder}.tar foreign && docker rmi foreign && docker load -i {folder}.tar"
    ));
    assert_eq!(
        cached_steps(&host, &format!("--cache-from foreign {folder}")),
        [2, 3]
    );
    assert_eq!(cached_steps(&host, &folder), [0; 0]);
    lab.assert_clean();
}

#[lab::test(full)]
fn a_copy_gives_no_privileges_and_empty_variables_stop_the_build() {
    if skip_on_docker("Docker refuses these steps in other words") {
        return;
    }
    let lab = TestLab::new(&[1]);
    let [host] = lab.hosts();
    let dockerfile = "FROM busybox AS base
        RUN mkdir -m 2775 /shared && cp /etc/group /tool && chmod 4755 /tool
        FROM base
        VOLUME data
        WORKDIR /shared/new
        COPY program /
        COPY --from=base /tool /kept
        COPY --from=base --chown=5 /tool /given";
    let folder = context(&host, "app", &[("Dockerfile", dockerfile), ("program", "")]);
    host.ok(&format!("chmod 6755 {folder}/program"));
    cached_steps(&host, &format!("-t app {folder}"));
    assert_eq!(
        host.ok("docker run --rm app stat -c %a . /program /kept /given"),
        "2755\n755\n4755\n755"
    );
    host.ok("docker run --rm app grep ' /data ' /proc/mounts");

    for (line, expected) in [
        ("WORKDIR $UNSET", "WORKDIR $UNSET is empty"),
        (
            "COPY --chown=$U:$G program /",
            "lacks the user or the group",
        ),
        (
            "COPY ../program /",
            "forbidden path outside the build context",
        ),
        (
            "COPY --from=busybox /a /",
            "COPY failed: stat /a: file does",
        ),
    ] {
        std::fs::write(
            format!("{folder}/Dockerfile"),
            format!("FROM busybox\n{line}"),
        )
        .unwrap();
        let built = host.sh(&format!("DOCKER_BUILDKIT=0 docker build {folder}"));
        assert!(
            built.status != 0 && built.stderr.contains(expected),
            "{built:?}"
        );
    }
    lab.assert_clean();
}
