//! Volumes with a file system of their own.

use std::time::{Duration, Instant};

use lab::Host;

use crate::common::background::Background;
use crate::common::container::{inspect, run};
use crate::common::error_table::{assert_errors, error_text, row};
use crate::common::{
    Differences, Shell as _, TestLab, eventually_eq, footprint, skip_on_docker,
    skip_part_on_docker, wait_until,
};

/// Names of the volumes that are mounted on the host.
fn mounted_volumes(host: &Host) -> String {
    let volumes = host.dir().join("data/volumes");
    let names = format!("s|^[^ ]* {}/([^/ ]*)/_data .*|\\1|p", volumes.display());
    host.ok(&format!("sed -nE '{names}' /proc/mounts | sort | xargs"))
}

#[lab::test(full)]
fn volumes_are_mounted_while_containers_need_them() {
    let lab = TestLab::new(&[1]);
    let [h1] = lab.hosts();
    let dir = h1.dir().display().to_string();
    h1.ok(&format!(
        "mkdir -p {dir}/share && echo theirs > {dir}/share/file"
    ));
    h1.ok(
        "docker volume create -o type=tmpfs -o device=tmpfs -o o=size=1m,mode=1777,noexec memory",
    );
    h1.ok(&format!(
        "docker volume create -o type=none -o device={dir}/share -o o=bind,ro shared"
    ));
    assert_eq!(mounted_volumes(&h1), "");

    let volumes = "-v memory:/memory -v shared:/shared";
    run(&h1, "c1", volumes);
    assert_eq!(mounted_volumes(&h1), "memory shared");
    let in_c1 = |line: &str| h1.sh(&format!("docker exec c1 sh -c '{line}' 2>&1")).stdout;
    assert_eq!(
        in_c1("cat /shared/file; echo kept > /memory/file"),
        "theirs\n"
    );
    assert!(in_c1("touch /shared/new").contains("Read-only file system"));
    let mount = in_c1("grep \" /memory \" /proc/mounts");
    assert!(
        mount.starts_with("tmpfs") && mount.contains("noexec") && mount.contains("size=1024k"),
        "{mount}"
    );

    // The second container sees the files of the first one, also if the daemon was killed between them.
    if !skip_part_on_docker() {
        h1.kill_daemon().unwrap();
        h1.restart_daemon().unwrap();
    }
    run(&h1, "c2", volumes);
    h1.ok("docker rm -f c1");
    assert_eq!(h1.ok("docker exec c2 cat /memory/file"), "kept");
    assert_eq!(mounted_volumes(&h1), "memory shared");
    // Both ended while there was no daemon.
    let pid = inspect(&h1, "c2", "{{.State.Pid}}");
    if !skip_part_on_docker() {
        h1.kill_daemon().unwrap();
        h1.ok(&format!("kill -KILL {pid}"));
        h1.restart_daemon().unwrap();
    }
    h1.ok("docker rm -f c2");
    eventually_eq(5, String::new(), || mounted_volumes(&h1));
    h1.ok("docker run --rm -v memory:/x busybox true");
    let events = "sleep 1; docker events --since 0 --until 0s --filter type=volume --filter volume=memory --format '{{.Action}}'";
    let events = h1.ok(events).replace('\n', " ");
    assert!(events.ends_with("mount unmount"), "{events}");
    assert_eq!(h1.ok(&format!("cat {dir}/share/file")), "theirs");

    let before = footprint(&h1);
    h1.ok("docker volume create -o type=none -o device=/no/such -o o=bind lost");
    h1.ok("docker volume create -o type=nosuchfs -o device=x strange");
    h1.ok("docker volume create -o type=tmpfs -o device=tmpfs -o o=size=much wrong");
    assert_errors(
        &h1,
        &[
            row(
                "docker volume create -o type=tmpfs v1",
                1,
                "create v1: missing required option: \"device\"",
            ),
            row(
                "docker volume create -o type=cifs -o device=//nas:445/x v1",
                1,
                "create v1: port not allowed in CIFS device URL, include 'port' in 'o='",
            )
            .code_in_20_10(0, ""),
            row(
                "docker run --rm -v lost:/x busybox true",
                125,
                "failed to mount local volume: mount /no/such…",
            )
            .code_in_20_10(127, "failed to mount local volume: mount /no/such…"),
            row(
                "docker run --rm -v strange:/x busybox true",
                125,
                "failed to mount local volume: mount x…",
            ),
            row(
                "docker run --rm -v wrong:/x busybox true",
                125,
                "failed to mount local volume: mount tmpfs…",
            ),
        ],
    );
    assert_eq!(footprint(&h1), before);
    assert_eq!(mounted_volumes(&h1), "");
    lab.assert_clean();
}

#[lab::test(full, idle)]
fn a_dead_file_server_stops_only_containers_that_need_it() {
    if skip_on_docker("Docker waits forever") {
        return;
    }
    let lab = TestLab::new(&[1]);
    let [h1] = lab.hosts();
    let dir = h1.dir().display().to_string();
    h1.ok(&format!(
        "mkdir {dir}/files {dir}/served && mkdir {dir}/files/sub"
    ));
    let server = format!("sh -c 'echo $$ >{dir}/pid; exec bindfs -f {dir}/files {dir}/served'");
    let server = Background::start(&h1, &server);
    wait_until(5, "the file server answers", || {
        h1.sh(&format!("ls -d {dir}/served/sub")).status == 0
    });
    h1.ok(&format!(
        "docker volume create -o type=none -o device={dir}/served/sub -o o=bind remote"
    ));
    run(&h1, "before", "-v remote:/x");
    h1.ok("docker rm -f before");
    // It stops like a server that is cut off.
    h1.ok(&format!("kill -STOP $(cat {dir}/pid)"));
    let start = Instant::now();
    std::thread::scope(|scope| {
        let waiting: Vec<_> = ["remote:/x".to_owned(), format!("{dir}/served/sub:/x")]
            .into_iter()
            .map(|volume| {
                let line = format!("docker run --rm -v {volume} busybox true");
                let h1 = &h1;
                scope.spawn(move || h1.sh(&line))
            })
            .collect();
        std::thread::sleep(Duration::from_secs(1));
        for line in [
            "docker volume ls",
            "docker volume inspect remote",
            "docker volume create other",
            "docker run --rm -v other:/x busybox true",
            "docker volume rm other",
        ] {
            h1.ok(line);
        }
        assert!(waiting.iter().all(|command| !command.is_finished()));
        for command in waiting {
            let output = command.join().unwrap();
            assert_eq!(output.status, 125, "{output:?}");
            assert!(
                output.stderr.contains("did not answer within"),
                "{output:?}"
            );
        }
    });
    assert!(start.elapsed() < Duration::from_secs(38));
    assert_eq!(h1.ok("docker ps -aq"), "");
    h1.ok("docker volume rm remote");
    drop(server);
    h1.ok(&format!("umount -l {dir}/served"));
    lab.assert_clean();
}

#[lab::test(full)]
fn parts_of_volumes_and_images_are_mounted() {
    if skip_on_docker("Docker 20.10 mounts neither subpaths nor images") {
        return;
    }
    let lab = TestLab::new(&[1]);
    let [h1] = lab.hosts();
    let make = "cd /v; mkdir -p sub/deep bin; echo one >sub/file; ln -s / root; ln -s root bad; ln -s sub good";
    h1.ok(&format!(
        "docker run --rm -v data:/v busybox sh -c '{make}'"
    ));
    let mut rows = Differences::default();
    let mut check = |mount: &str, command: &str, expected: &str| {
        let output = h1.sh(&format!(
            "docker run --pull never --rm --mount {mount} busybox {command}"
        ));
        let actual = format!("{}{}", output.stdout, error_text(&output.stderr));
        rows.compare(mount, expected, actual.trim_end());
    };
    let volume = |subpath: &str| format!("type=volume,src=data,dst=/x,volume-subpath={subpath}");
    check(&volume("sub"), "ls /x", "deep\nfile");
    check(&volume("good/deep"), "sh -c 'touch /x/new && ls /x'", "new");
    check(&volume("sub/file"), "cat /x", "one");
    // An empty folder is filled from the image, like an empty volume.
    check(
        "type=volume,src=data,dst=/etc,volume-subpath=bin",
        "grep -c root: /etc/passwd",
        "1",
    );
    let escapes = "path concatenation escapes the base directory, base: data, subpath:";
    check(&volume("root"), "ls /x", &format!("{escapes} root"));
    check(&volume("bad"), "ls /x", &format!("{escapes} bad"));
    check(
        &volume("nope"),
        "ls /x",
        "cannot access path data/nope: No such file or directory (os error 2)",
    );
    let relative = "subpath must be a relative path within the volume";
    check(
        &volume("../x"),
        "ls /x",
        &format!("invalid mount config for type \"volume\": {relative}"),
    );

    h1.ok("docker run --name made busybox sh -c 'mkdir /more && echo two >/more/file && ln -s / /up' && docker export made | docker import - other && docker rm made");
    check("type=image,src=other,dst=/i", "cat /i/more/file", "two");
    check(
        "type=image,src=other,dst=/i,image-subpath=more/file",
        "cat /i",
        "two",
    );
    check(
        "type=image,src=other,dst=/i",
        "sh -c 'touch /i/new 2>&1'",
        "touch: /i/new: Read-only file system",
    );
    check(
        "type=image,src=nope,dst=/i",
        "true",
        "No such image: nope:latest",
    );
    check(
        "type=image,src=other,dst=/i,image-subpath=up",
        "true",
        "path concatenation escapes the base directory, base: other, subpath: up",
    );
    rows.assert_none();

    // The container keeps the image's files even if the image is removed by force.
    run(&h1, "c1", "--mount type=image,src=other,dst=/i");
    let removed = h1.sh("docker rmi other");
    assert!(
        removed.stderr.contains("is using its referenced image"),
        "{removed:?}"
    );
    h1.ok("docker stop c1 && docker rmi -f other && docker start c1");
    assert_eq!(h1.ok("docker exec c1 cat /i/more/file"), "two");
    assert_eq!(
        inspect(
            &h1,
            "c1",
            "{{(index .Mounts 0).Type}} {{(index .Mounts 0).RW}}"
        ),
        "image false"
    );
    assert_eq!(
        h1.ok(&format!("ls {}", h1.dir().join("exec/mounts").display())),
        ""
    );
    h1.ok("docker rm -f c1");
    lab.assert_clean();
}

#[lab::test(full)]
fn a_bad_subpath_fails_the_start_and_other_volumes_are_filled() {
    if skip_on_docker("Docker 20.10 mounts no subpaths") {
        return;
    }
    let lab = TestLab::new(&[1]);
    let [h1] = lab.hosts();
    h1.ok("docker run --rm -v data:/v busybox ln -s .. /v/outside");
    for (subpath, reason) in [
        ("outside", "escapes the base directory"),
        ("missing", "cannot access path"),
    ] {
        h1.ok(&format!(
            "docker create --name c1 --mount src=data,dst=/x,volume-subpath={subpath} \
             -v other:/etc busybox true"
        ));
        let error = h1.sh("docker start c1").stderr;
        assert!(error.contains(reason), "{subpath}: {error}");
        h1.ok("docker run --rm -v other:/x busybox grep root: /x/passwd");
        h1.ok("docker rm c1 && docker volume rm other");
    }
    h1.ok("docker volume rm data");
    lab.assert_clean();
}

#[lab::test(full)]
fn binds_propagate_or_are_refused() {
    let lab = TestLab::new(&[1]);
    let [h1] = lab.hosts();
    let top = h1.dir().display().to_string();
    h1.ok(&format!(
        "cd {top} && mkdir shared slave private && mount -t tmpfs --make-shared disk shared && mkdir shared/in && \
         mount --bind shared slave && mount --make-slave slave && \
         mount --bind shared private && mount --make-private private"
    ));
    for (options, kind) in [
        (format!("-v {top}/private/in:/m:rshared"), "shared"),
        (format!("-v {top}/slave/in:/m:shared"), "shared"),
        (
            format!("-v {top}/private/in:/m:ro,rslave"),
            "shared or slave",
        ),
        (
            format!("--mount type=bind,src={top}/private,dst=/m,bind-propagation=slave"),
            "shared or slave",
        ),
    ] {
        let refusal = h1
            .sh(&format!("docker run --rm {options} busybox true"))
            .stderr;
        assert!(
            refusal.contains(&format!("it is not a {kind} mount")),
            "{options}: {refusal}"
        );
    }
    // The data root is below this source, so the default is rslave.
    h1.ok("docker run --rm -v /:/host:ro busybox true");

    run(
        &h1,
        "c1",
        &format!("-v {top}/shared:/a:rshared -v {top}/slave:/b:rslave"),
    );
    h1.ok(&format!(
        "cd {top} && mount -t tmpfs late shared/in && echo new >shared/in/file"
    ));
    assert_eq!(
        h1.ok("docker exec c1 cat /a/in/file /b/in/file"),
        "new\nnew"
    );
    h1.ok(&format!(
        "docker rm -f c1 && cd {top} && umount shared/in private slave shared"
    ));
    lab.assert_clean();
}

#[lab::test(full)]
fn no_container_starts_on_a_stand_in_for_used_storage() {
    if skip_on_docker("dockerd creates empty folders") {
        return;
    }
    let lab = TestLab::new(&[1]);
    let [h1] = lab.hosts();
    let dir = h1.dir().display().to_string();
    let disk = format!("{dir}/disk");
    let data = format!("{dir}/data/volumes/rows/_data");
    let start = |source: &str| format!("docker run --rm -v {source}:/x busybox true");
    let assert_refused = |line: &str, expected: &str| {
        let refused = h1.sh(line);
        assert!(refused.stderr.contains(expected), "{line}: {refused:?}");
    };
    let mount = |place: &str| h1.ok(&format!("mount -o loop {dir}/image {place}"));
    h1.ok(&format!(
        "mkdir {disk} && truncate -s 16M {dir}/image && mkfs.ext4 -q {dir}/image"
    ));

    mount(&disk);
    let films = format!("{disk}/films");
    let labels = "-l com.docker.compose.project=site -l com.docker.compose.service=films";
    h1.ok(&format!(
        "docker run --name old {labels} -v {films}:/x busybox touch /x/film"
    ));
    h1.ok(&format!(
        "docker volume create -o type=none -o o=bind -o device={disk} bound"
    ));
    h1.ok(&format!("mv {films} {disk}/moved"));
    assert_refused("docker start old", "a container has used it");
    let successor = format!("docker create {labels} -v {films}:/x busybox true");
    assert_refused(&successor, "a container has used it");
    h1.ok(&format!("docker rm old && umount {disk}"));
    h1.restart_daemon().unwrap();
    for source in [disk.as_str(), films.as_str(), "bound"] {
        assert_refused(&start(source), "disk is not mounted");
    }
    assert_eq!(h1.ok(&format!("ls {disk}")), "");
    h1.ok(&format!("rm -r {dir}/data/used/disks && {}", start(&films)));

    let media = format!("{dir}/media");
    let music = format!("{media}/music");
    h1.ok(&format!("mkdir -p {music}"));
    mount(&music);
    h1.ok(&format!(
        "docker run --name player -v {media}:/x busybox true && umount {music}"
    ));
    assert_refused(
        "docker cp /etc/hostname player:/x/music/new",
        "music is not mounted",
    );
    assert_refused(&start(&media), "music is not mounted");
    h1.ok(&format!(
        "docker run --rm --mount type=bind,src={media},dst=/x,bind-recursive=disabled busybox true"
    ));
    h1.ok(&format!("rmdir {music} && {}", start(&media)));

    // The engine's own mount of a volume is no disk that has to be there.
    mount(&disk);
    run(&h1, "first", "-v bound:/x");
    h1.ok(&format!("{} && docker rm -f first", start("bound")));
    h1.ok(&format!("{} && umount {disk}", start("bound")));

    h1.ok("docker volume create rows");
    mount(&data);
    h1.ok(&format!("{} && umount {data}", start("rows")));
    assert_refused(&start("rows"), "_data is not mounted");
    assert_refused("docker volume rm rows", "_data is not mounted");
    h1.ok(&format!("docker volume rm -f rows && {}", start("rows")));
    h1.ok(&format!("rm -r {dir}/data/volumes/rows"));
    assert_refused(&start("rows"), "a container has used it");
    h1.ok(&format!("mkdir -p {data} && {}", start("rows")));
    h1.ok("docker volume rm rows bound");
    lab.assert_clean();
}

#[lab::test(full)]
fn releasing_a_bound_volume_leaves_the_hosts_mounts_in_its_folder() {
    if skip_on_docker("dockerd's unmount propagates") {
        return;
    }
    let lab = TestLab::new(&[1]);
    let [h1] = lab.hosts();
    let top = format!("{}/srv", h1.dir().display());
    h1.ok(&format!(
        "mkdir {top} && mount -t tmpfs srv {top} && mount --make-shared {top} && mkdir {top}/db"
    ));
    for kind in ["bind", "rbind"] {
        h1.ok(&format!(
            "docker volume create -o type=none -o o={kind} -o device={top} {kind}"
        ));
        run(&h1, "user", &format!("-v {kind}:/x"));
        h1.ok(&format!(
            "mount -t tmpfs disk {top}/db && touch {top}/db/rows"
        ));
        h1.ok(&format!(
            "docker rm -f user && docker run --rm -v {kind}:/x busybox true"
        ));
        h1.ok(&format!("test -e {top}/db/rows && umount {top}/db"));
    }
    h1.ok(&format!("umount {top}"));
    lab.assert_clean();
}
