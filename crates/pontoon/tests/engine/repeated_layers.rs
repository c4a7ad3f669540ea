//! Images that name a layer more than once, as BuildKit writes them.

use lab::Host;
use serde_json::json;

use crate::common::registry::{Options, Registry};
use crate::common::{Shell as _, TestLab, skip_on_docker};

/// Writes the tars of layers. `a` removes `/gone` and empties `/dir`; `b` writes to both.
const LAYERS: &str = "mkdir -p a/dir b/dir && echo a >a/f && touch a/.wh.gone a/dir/.wh..wh..opq a/dir/a \
    && echo b >b/f && touch b/gone b/kept b/dir/b && tar -C a -cf a.tar . && tar -C b -cf b.tar . \
    && head -c 1024 /dev/zero >empty.tar && docker export $(docker create busybox true) >base.tar \
    && for n in $(seq 120); do mkdir -p $n/many && touch $n/many/$n && tar -C $n -cf $n.tar . || exit; done";

/// Loads an image of these layers, lowest first.
fn load(host: &Host, name: &str, layers: &[&str]) {
    let dir = host.dir().join("layers");
    let files: Vec<String> = layers.iter().map(|name| format!("{name}.tar")).collect();
    let here = format!("cd {}", dir.display());
    let sums = host.ok(&format!("{here} && sha256sum {}", files.join(" ")));
    let ids: Vec<_> = sums
        .lines()
        .map(|l| format!("sha256:{}", &l[..64]))
        .collect();
    let config = json!({"architecture": "amd64", "os": "linux", "config": {},
        "history": vec![json!({"created": "2020-01-01T00:00:00Z"}); ids.len()],
        "rootfs": {"type": "layers", "diff_ids": ids}});
    let manifest =
        json!([{"Config": "config.json", "RepoTags": [format!("{name}:latest")], "Layers": files}]);
    std::fs::write(dir.join("config.json"), config.to_string()).unwrap();
    std::fs::write(dir.join("manifest.json"), manifest.to_string()).unwrap();
    host.ok(&format!("{here} && tar -c *.json *.tar | docker load"));
}

#[lab::test(full)]
fn the_topmost_copy_of_a_repeated_layer_counts() {
    if skip_on_docker("Docker 20.10 has no image mounts") {
        return;
    }
    let lab = TestLab::with_flags(&[1], &["--insecure-registry=198.18.0.0/15"]);
    let [host] = lab.hosts();
    let dir = host.dir().display().to_string();
    host.ok(&format!(
        "mkdir {dir}/layers && cd {dir}/layers && {LAYERS}"
    ));
    let look = "cat f; ls -d gone kept dir/* 2>/dev/null; true";
    let expected = "a\ndir/a\nkept";
    let run = |image: &str, line: &str| {
        host.ok(&format!(
            "docker run --rm --network none {image} sh -c '{line}'"
        ))
    };
    load(
        &host,
        "again",
        &["base", "empty", "a", "b", "empty", "a", "empty"],
    );
    assert_eq!(run("again", look), expected);

    // The Engine API is used because old clients do not know image mounts.
    load(&host, "single", &["a", "a"]);
    for (image, expected) in [("again", expected), ("single", "a\ndir/a")] {
        let request = json!({"Image": "busybox", "Cmd": ["sh", "-c", look], "WorkingDir": "/image",
            "HostConfig": {"Mounts": [{"Type": "image", "Source": image, "Target": "/image"}]}});
        host.ok(&format!(
            "curl -sSf --unix-socket ${{DOCKER_HOST#unix://}} -H 'Content-Type: application/json' -d '{request}' \
             'http://engine/containers/create?name={image}'"
        ));
        assert_eq!(host.ok(&format!("docker start -a {image}")), expected);
    }

    host.ok("docker run --name changed again rm /kept && docker commit changed committed");
    assert_eq!(host.ok("docker diff changed"), "D /kept");
    assert_eq!(run("committed", look), "a\ndir/a");
    host.ok("printf 'FROM again\\nRUN cp f g\\nRUN true\\nRUN true\\n' | docker build -t built -");
    assert_eq!(
        run("built", &format!("cat g; {look}")),
        format!("a\n{expected}")
    );

    let numbers: Vec<String> = (1..=120).map(|n| n.to_string()).collect();
    let mut layers = vec!["base", "empty", "a", "b", "empty"];
    layers.extend(numbers.iter().map(String::as_str).chain(["a", "empty"]));
    load(&host, "tall", &layers);
    assert_eq!(
        run("tall", &format!("ls many | wc -l; {look}")),
        format!("120\n{expected}")
    );

    let registry = Registry::start(&host, 5000, Options::default());
    let remote = format!("{}/again", registry.address);
    host.ok(&format!(
        "docker tag again {remote} && docker push {remote} && docker save -o {dir}/saved again"
    ));
    for fetch in [format!("pull {remote}"), format!("load -i {dir}/saved")] {
        host.ok("docker container prune -f && docker image prune -af");
        assert_eq!(host.ok(&format!("ls {dir}/data/layers")), "");
        host.ok(&format!("docker {fetch}"));
        assert_eq!(run("$(docker images -q)", look), expected);
    }
    drop(registry);
    lab.assert_clean();
}
