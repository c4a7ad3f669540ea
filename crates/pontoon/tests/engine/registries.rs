//! Images go to registries and come from them.

use std::fs;
use std::path::{Path, PathBuf};

use crate::common::background::Background;
use crate::common::registry::{Options, Registry};
use crate::common::{
    Shell as _, TestLab, eventually_eq, is_docker, skip_on_docker, skip_part_on_docker,
    start_daemon, wait_for_listener,
};
use lab::Host;

const INSECURE: &[&str] = &["--insecure-registry", "198.18.0.0/15"];

/// Creates an image with a layer of its own on top of busybox.
fn make_image(host: &Host, name: &str, content: &str) {
    host.ok(&format!(
        "docker run --name make busybox sh -c 'echo {content} > /content' && \
         docker export make | docker import -c 'CMD [\"cat\", \"/content\"]' - {name} && docker rm make"
    ));
}

/// Replaces digests and layer ids.
fn masked(text: &str) -> String {
    let words = text.split_inclusive([' ', ':', '\n']).map(|word| {
        let id = word.trim_end_matches([' ', ':', '\n']);
        match id.len() {
            12 | 64 if id.bytes().all(|b| b.is_ascii_hexdigit()) => word.replace(id, "<id>"),
            _ => word.to_owned(),
        }
    });
    words.collect()
}

#[lab::test(full)]
fn images_are_pushed_and_pulled() {
    let lab = TestLab::with_flags(&[2], INSECURE);
    let [h1, h2] = lab.hosts();
    let registry = Registry::start(&h1, 5000, Options::default());
    let image = format!("{}/tools/app", registry.address);
    make_image(&h1, &format!("{image}:1"), "hello");
    let id = h1.ok(&format!("docker image inspect -f '{{{{.Id}}}}' {image}:1"));
    let pushed = h1.ok(&format!("docker push {image}:1"));
    let size = pushed.rsplit(' ').next().unwrap();
    assert_eq!(
        masked(&pushed),
        format!(
            "The push refers to repository [{image}]\n<id>: Preparing\n<id>: Pushed\n1: digest: sha256:<id> size: {size}"
        )
    );
    let digest = pushed
        .split_whitespace()
        .find(|word| word.starts_with("sha256:"));
    let digest = digest.unwrap();
    // Another tag has the same layers.
    h1.ok(&format!("docker tag {image}:1 {image}:2"));
    let again = h1.ok(&format!("docker push {image}:2"));
    assert!(again.contains(": Layer already exists\n"), "{again}");
    h1.ok(&format!("docker tag {image}:1 {}/other", registry.address));
    let mounted = h1.ok(&format!("docker push {}/other", registry.address));
    assert!(mounted.contains(": Mounted from tools/app\n"), "{mounted}");
    // What 0.4.0 has recorded is not trusted.
    if !is_docker() {
        let layers = h1.dir().join("data/layers");
        h1.ok(&format!(
            "for file in {}/*/verified-blobs.json; do mv $file ${{file%/*}}/blobs.json; done",
            layers.display()
        ));
        h1.ok(&format!("docker tag {image}:1 {}/third", registry.address));
        let uploaded = h1.ok(&format!("docker push {}/third", registry.address));
        assert!(uploaded.contains(": Pushed\n"), "{uploaded}");
    }

    // `docker run` pulls what is missing.
    let run = h2.sh(&format!("docker run --rm {image}:1"));
    assert_eq!(run.stdout, "hello\n", "{}", run.stderr);
    assert!(
        run.stderr
            .contains(&format!("Unable to find image '{image}:1' locally")),
        "{}",
        run.stderr
    );
    assert_eq!(
        h2.ok(&format!("docker image inspect -f '{{{{.Id}}}}' {image}:1")),
        id
    );
    let up_to_date = h2.ok(&format!("docker pull {image}:1"));
    assert_eq!(
        up_to_date,
        format!(
            "1: Pulling from tools/app\nDigest: {digest}\nStatus: Image is up to date for {image}:1\n{image}:1"
        )
    );
    let removed = h2.ok(&format!("docker rmi {image}:1"));
    assert_eq!(
        masked(&removed).replace("sha256:<id>", "<id>"),
        format!("Untagged: {image}:1\nUntagged: {image}@<id>\nDeleted: <id>\nDeleted: <id>")
    );
    let pulled = h2.ok(&format!("docker pull {image}@{digest}"));
    let lines: Vec<&str> = pulled.lines().collect();
    assert!(lines[0].ends_with(": Pulling from tools/app"), "{pulled}");
    // Docker drops a line of progress if the next one follows at once.
    assert!(
        pulled.contains(": Verifying Checksum\n") || skip_part_on_docker(),
        "{pulled}"
    );
    for part in ["Pulling fs layer", "Download complete", "Pull complete"] {
        assert!(pulled.contains(&format!(": {part}\n")), "{part}: {pulled}");
    }
    let name = format!("{image}@{digest}");
    assert!(
        pulled.ends_with(&format!(
            "Status: Downloaded newer image for {name}\n{name}"
        )),
        "{pulled}"
    );
    let listed = h2
        .ok("docker images --digests --format '{{.Repository}} {{.Tag}} {{.Digest}}' | grep tools");
    assert_eq!(listed, format!("{image} <none> {digest}"));
    assert_eq!(h2.ok(&format!("docker run --rm {name}")), "hello");
    let port = &registry.address;
    let missing = format!("{port}/nothing");
    for (command, expected) in [
        (
            format!("docker pull {image}:9"),
            format!("manifest for {image}:9 not found: manifest unknown: manifest unknown"),
        ),
        (
            format!("docker pull {}/x", port.replace(":5000", ":1")),
            "connect: connection refused".to_owned(),
        ),
        (
            format!("docker push {missing}"),
            format!("An image does not exist locally with the tag: {missing}"),
        ),
        (
            format!("docker push {image}:9"),
            format!("tag does not exist: {image}:9"),
        ),
    ] {
        let error = h1.sh(&command).stderr;
        assert!(error.contains(&expected), "{command}: {error}");
    }
    // All tags.
    h2.ok(&format!("docker pull -a {image}"));
    assert_eq!(
        h2.ok(&format!(
            "docker images --format '{{{{.Tag}}}}' {image} | sort"
        )),
        "1\n2"
    );
    lab.assert_clean();
}

#[lab::test(full)]
fn a_registry_with_tls_and_a_password() {
    let lab = TestLab::without_daemons(&[1]);
    let [h1] = lab.hosts();
    let options = Options {
        tls: true,
        password: true,
    };
    let registry = Registry::start(&h1, 5443, options);
    let address = &registry.address;
    start_daemon(&h1, &[]);
    h1.import_busybox().unwrap();
    h1.ok(&format!("docker tag busybox {address}/app"));
    let log_in = |password: &str| {
        h1.sh(&format!(
            "echo {password} | docker login -u me --password-stdin {address}"
        ))
    };
    let unknown = log_in("open-sesame").stderr;
    assert!(
        unknown.contains("certificate signed by unknown authority"),
        "{unknown}"
    );

    let certificates = Certificates::trust(&h1, address);
    let wrong = log_in("wrong").stderr;
    assert!(wrong.contains("401 Unauthorized"), "{wrong}");
    let refused = h1.sh(&format!("docker push {address}/app")).stderr;
    assert!(refused.contains("no basic auth credentials"), "{refused}");
    let welcome = log_in("open-sesame");
    assert!(
        welcome.stdout.contains("Login Succeeded"),
        "{}",
        welcome.stderr
    );
    h1.ok(&format!(
        "docker push {address}/app && docker rmi {address}/app && docker pull {address}/app"
    ));
    // The password is in no file of the daemon.
    let found = h1.sh(&format!(
        "grep -rlE 'open-sesame|bWU6b3Blbi1zZXNhbWU' {0}/data {0}/daemon.log",
        h1.dir().display()
    ));
    assert_eq!(found.stdout, "");
    h1.ok("rm -r $DOCKER_CONFIG");
    let refused = h1.sh(&format!("docker pull {address}/app")).stderr;
    assert!(refused.contains("no basic auth credentials"), "{refused}");
    drop(certificates);
    lab.assert_clean();
}

#[lab::test(full)]
fn mirrors_and_search() {
    let lab = TestLab::without_daemons(&[1]);
    let [h1] = lab.hosts();
    let mirror = Registry::start(&h1, 5000, Options::default());
    let address = &mirror.address;
    start_daemon(
        &h1,
        &[
            INSECURE,
            &["--registry-mirror", &format!("http://{address}")],
        ]
        .concat(),
    );
    h1.import_busybox().unwrap();
    h1.ok(&format!(
        "docker tag busybox {address}/library/app && docker push {address}/library/app && docker rmi {address}/library/app"
    ));
    let pulled = h1.ok("docker pull app");
    assert!(pulled.contains("Pulling from library/app"), "{pulled}");
    assert!(
        pulled.ends_with("\ndocker.io/library/app:latest"),
        "{pulled}"
    );
    assert!(
        h1.ok("docker pull -a app")
            .contains("latest: Pulling from library/app")
    );

    let www = h1.dir().join("www/v1");
    fs::create_dir_all(&www).unwrap();
    let results = r#"{"results": [
        {"name": "app", "star_count": 7, "is_official": true, "description": "An app"},
        {"name": "me/app", "star_count": 1, "description": null}]}"#;
    fs::write(www.join("search"), results).unwrap();
    let root = h1.dir().join("www");
    let _index = Background::start(
        &h1,
        &format!("busybox httpd -f -p {}:8080 -h {}", h1.addr, root.display()),
    );
    let search = |options: &str| {
        let format = "{{.Name}} {{.StarCount}} {{.IsOfficial}}";
        h1.ok(&format!(
            "docker search --format '{format}' {options} {}:8080/app",
            h1.addr
        ))
    };
    eventually_eq(5, 0, || {
        h1.sh(&format!("busybox nc -w1 {} 8080 </dev/null", h1.addr))
            .status
    });
    assert_eq!(search(""), "app 7 [OK]\nme/app 1");
    assert_eq!(search("--filter stars=3"), "app 7 [OK]");
    lab.assert_clean();
}

#[lab::test(full)]
fn a_list_of_insecure_registries_replaces_loopback() {
    if skip_on_docker("before 29.10, loopback is always insecure") {
        return;
    }
    let lab = TestLab::without_daemons(&[1]);
    let [h1] = lab.hosts();
    let server = Background::start(&h1, "busybox httpd -f -vv -p 127.0.0.1:5000 -h /usr");
    wait_for_listener(&h1, 5000);
    let requests = |flags| {
        let before = server.output().matches("url:/v2/").count();
        start_daemon(&h1, flags);
        h1.sh("docker pull 127.0.0.1:5000/app");
        h1.stop_daemon().unwrap();
        server.output().matches("url:/v2/").count() - before
    };
    assert_eq!(requests(INSECURE), 0);
    assert_ne!(requests(&[]), 0);
    assert_ne!(requests(&["--insecure-registry=127.0.0.0/8"]), 0);
    start_daemon(&h1, &[]);
    lab.assert_clean();
}

/// The folder where daemons look for a registry's certificates. All lab hosts share `/etc`: no other test may use the address.
struct Certificates(PathBuf);

impl Certificates {
    fn trust(host: &Host, registry: &str) -> Self {
        let dir = Path::new("/etc/docker/certs.d").join(registry);
        fs::create_dir_all(&dir).unwrap();
        // The registry's own certificate does for the client.
        for (from, to) in [
            ("ca.crt", "ca.crt"),
            ("registry-5443/cert", "client.cert"),
            ("registry-5443/key", "client.key"),
        ] {
            fs::copy(host.dir().join(from), dir.join(to)).unwrap();
        }
        // The registry knows no authority of these two.
        for name in ["another", "stranger"] {
            host.ok(&format!(
                "cd {} && openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -subj /CN={name} \
                 -keyout {name}.key -out {name}.cert 2>&1",
                dir.display()
            ));
        }
        Self(dir)
    }
}

impl Drop for Certificates {
    fn drop(&mut self) {
        let _ = fs::remove_dir_all(&self.0);
    }
}
