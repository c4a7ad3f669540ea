//! Images are imported, saved, loaded, tagged and removed.

use crate::common::container::run;
use crate::common::{Shell as _, TestLab, skip_on_docker};

#[lab::test(full)]
fn images_are_imported_saved_loaded_tagged_and_removed() {
    let lab = TestLab::new(&[1, 1]);
    let [h1, h2] = lab.hosts();
    assert_eq!(
        h1.ok("docker images --format '{{.Repository}}:{{.Tag}}'"),
        "busybox:latest"
    );
    // `docker import -c` sets the image's configuration with lines of a Dockerfile.
    h1.ok("docker run --name made busybox sh -c 'echo hello > /greeting' && docker export made | docker import \
           -c 'CMD [\"cat\", \"/greeting\"]' -c 'ENV A=b' -c 'WORKDIR /tmp' -m told - made:v1");
    assert_eq!(h1.ok("docker run --rm made:v1"), "hello");
    assert_eq!(
        h1.ok("docker run --rm made:v1 sh -c 'echo $A; pwd'"),
        "b\n/tmp"
    );
    h1.ok("docker tag made:v1 example.test/made:v2");
    let id = h1.ok("docker image inspect -f '{{.Id}}' made:v1");
    assert!(id.starts_with("sha256:") && id.len() == 71, "{id}");
    let image = h1.json("docker image inspect -f '{{json .}}' example.test/made:v2");
    assert_eq!(image["Id"], id.as_str());
    for tag in ["made:v1", "example.test/made:v2"] {
        let tags = image["RepoTags"].as_array().unwrap();
        assert!(tags.len() == 2 && tags.contains(&tag.into()), "{tags:?}");
    }
    assert_eq!(
        image["Config"]["Cmd"],
        serde_json::json!(["cat", "/greeting"])
    );
    assert_eq!(
        (image["Architecture"].as_str(), image["Os"].as_str()),
        (Some("amd64"), Some("linux"))
    );
    assert_eq!(image["RootFS"]["Layers"].as_array().unwrap().len(), 1);
    assert_eq!(image["Comment"], "told");

    // An image that is saved here and loaded elsewhere keeps its id.
    h1.ok("docker save -o ../archive.tar made:v1 busybox"
        .replace("..", &h1.dir().display().to_string())
        .as_str());
    let archive = h1.dir().join("archive.tar").display().to_string();
    h2.ok("docker rmi busybox");
    let loaded = h2.ok(&format!("docker load -i {archive} | sort"));
    assert_eq!(
        loaded,
        "Loaded image: busybox:latest\nLoaded image: made:v1"
    );
    assert_eq!(h2.ok("docker image inspect -f '{{.Id}}' made:v1"), id);
    assert_eq!(h2.ok("docker run --rm made:v1"), "hello");
    assert_eq!(
        h2.ok(&format!("gzip -c {archive} | docker load -q | wc -l")),
        "2"
    );

    h1.ok("docker rm made");
    assert_eq!(h1.ok("docker rmi made:v1"), "Untagged: made:v1");
    assert!(
        h1.ok("docker rmi example.test/made:v2")
            .contains(&format!("Deleted: {id}"))
    );
    assert_eq!(h1.ok("docker images -q | wc -l"), "1");
    let short = h2.ok("docker images -q made:v1");
    run(&h2, "user", "");
    assert_eq!(h2.sh("docker rmi busybox").status, 1);
    h2.ok(&format!("docker rmi -f {short}"));
    assert_eq!(h2.ok("docker images --format '{{.Repository}}'"), "busybox");
    lab.assert_clean();
}

#[lab::test(full)]
fn platforms_filters_and_unused_tags() {
    if crate::common::skip_on_docker("Docker 20.10 has no --platform for these commands") {
        return;
    }
    let lab = TestLab::new(&[1]);
    let [host] = lab.hosts();
    host.ok("tar -c /etc/hostname | docker import --platform linux/s390x - foreign");
    assert_eq!(
        host.ok("docker image inspect -f '{{.Architecture}}' --platform linux/s390x foreign"),
        "s390x"
    );
    for (command, expected) in [
        (
            "image inspect --platform linux/s390x busybox",
            "does not match the specified platform",
        ),
        (
            "create --pull never --platform linux/s390x busybox true",
            "does not match the specified platform",
        ),
        (
            "save --platform linux/s390x busybox >/dev/null",
            "no suitable export target",
        ),
        (
            "save busybox | docker load --platform linux/s390x",
            "has no image for linux/s390x",
        ),
        ("tag busybox sha256:1", "ambiguous tag"),
    ] {
        let error = host.sh(&format!("docker {command}")).stderr;
        assert!(error.contains(expected), "{command}: {error}");
    }
    host.ok(
        "docker rmi foreign && docker create --name box -e PATH=/bin busybox true && \
             for tag in 1 2 3; do docker commit -c 'ENV PATH=/x:$PATH' box app:$tag; done",
    );
    assert_eq!(
        host.ok("docker image inspect -f '{{.Config.Env}}' app:1"),
        "[PATH=/x:/bin]"
    );
    let tags = |filters: &str| {
        host.ok(&format!(
            "docker images --format '{{{{.Tag}}}}' {filters} app"
        ))
    };
    assert_eq!(tags("-f since=app:1 -f before=app:3"), "2");
    let created = host.ok("docker image inspect -f '{{.Created}}' app:2");
    assert_eq!(tags(&format!("-f until=0s -f until={created}")), "1");
    assert_eq!(
        host.ok("docker save app | docker load | sort | cut -d: -f3"),
        "1\n2\n3"
    );

    host.ok("docker tag busybox busybox:extra && docker image prune -af");
    assert_eq!(
        host.ok("docker images --format '{{.Repository}}:{{.Tag}}'"),
        "busybox:latest"
    );

    host.ok("docker export box | tar -t | grep -x bin/busybox");
    for (path, first_two) in [
        ("/", "/ /.dockerenv"),
        (".", "./ ./.dockerenv"),
        ("/var/.", "./ ./www/"),
        ("/var/www/..", "var/ var/www/"),
    ] {
        let names = host.ok(&format!(
            "docker cp box:{path} - | tar -Pt | head -2 | xargs"
        ));
        assert_eq!(names.replace("/bin/", "/.dockerenv"), first_two, "{path}");
    }
    lab.assert_clean();
}

#[lab::test(full)]
fn containers_and_services_take_the_same_image_names() {
    if skip_on_docker("Docker 20.10 takes no IPv6 address as a registry") {
        return;
    }
    let lab = TestLab::swarm(&[1]);
    let [h1] = lab.hosts();
    for name in ["[fd00::5]:5000/app:1", "Registry/app:1"] {
        h1.ok(&format!(
            "docker tag busybox '{name}' && docker run --rm --pull never --network none '{name}' true && \
             docker service rm $(docker service create -d --no-resolve-image --replicas 0 '{name}')"
        ));
    }
    // Joined as text, these parameters would name an image of the registry `app:5000`.
    let answer = h1.json(&format!(
        "curl -s --unix-socket {} -X POST 'http://d/images/busybox/tag?repo=app&tag=5000/other'",
        h1.socket().display()
    ));
    assert_eq!(answer["message"], "invalid tag format");
    lab.assert_clean();
}
