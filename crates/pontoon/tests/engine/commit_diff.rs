//! `docker diff` lists a container's changes, and `docker commit` makes an image of them.

use crate::common::container::{inspect, run};
use crate::common::{Shell as _, TestLab, is_docker};

/// Changes of every kind in an image with the folders /data, /old and /lib.
const CHANGES: &str = "echo new >/data/a; rm /data/b; rm -rf /old; mkdir /old; echo new >/old/x; touch /old/z; chmod 700 /lib; \
    mkdir -p /new/deep; echo 1 >/new/deep/f; ln /new/deep/f /new/hard; ln -s nowhere /new/sym; touch /tmp/t; rm /tmp/t";

#[lab::test(full)]
fn diff_and_commit_of_a_container() {
    let lab = TestLab::new(&[1]);
    let [h1] = lab.hosts();
    h1.ok("docker run --name made busybox sh -c 'mkdir -p /data /old/sub /lib /tmp; touch /data/a /data/b /old/x /lib/l' \
           && docker commit made base && docker rm made");

    h1.ok(&format!("docker run --name c1 base sh -c '{CHANGES}'"));
    let mut diff: Vec<String> = h1.ok("docker diff c1").lines().map(str::to_owned).collect();
    diff.sort_by(|a, b| a[2..].cmp(&b[2..]));
    let expected = "C /data, C /data/a, D /data/b, C /lib, A /new, A /new/deep, A /new/deep/f, A /new/hard, A /new/sym, C /old, \
                    D /old/sub, C /old/x, A /old/z";
    assert_eq!(diff.join(", "), expected);

    let id = h1.ok("docker commit -a me -m 'one change' -c 'CMD [\"find\", \"/data\", \"/old\", \"/new\"]' -c 'ENV A=b' c1 made:v1");
    let image = h1.json("docker image inspect -f '{{json .}}' made:v1");
    assert_eq!(image["Id"], id.as_str());
    let base = h1.ok("docker image inspect -f '{{.Id}}' base");
    assert_eq!(image["Parent"], base.as_str());
    assert_eq!(
        (&image["Author"], &image["Comment"]),
        (&"me".into(), &"one change".into())
    );
    assert_eq!(image["RootFS"]["Layers"].as_array().unwrap().len(), 3);
    let history =
        h1.ok("docker history --no-trunc --format '{{.Comment}}:{{.CreatedBy}}' made:v1 | head -1");
    assert_eq!(history, format!("one change:sh -c {CHANGES}"));
    let files =
        "/data\n/data/a\n/new\n/new/deep\n/new/deep/f\n/new/hard\n/new/sym\n/old\n/old/x\n/old/z";
    assert_eq!(h1.ok("docker run --name c2 made:v1 | sort"), files);
    assert_eq!(h1.ok("docker diff c2"), "");
    assert_eq!(
        h1.ok("docker run --rm made:v1 sh -c 'echo $A; stat -c %h /new/hard'"),
        "b\n2"
    );

    // The layer survives its way to another engine.
    h1.ok("docker save made:v1 >/dev/null && docker save made:v1 | docker load");

    // Nothing changed: no new layer. A running container is paused meanwhile, and goes on.
    run(&h1, "c3", "");
    h1.ok("docker commit c3 same");
    let layers = "docker image inspect -f '{{len .RootFS.Layers}}'";
    assert_eq!(
        h1.ok(&format!("{layers} same")),
        h1.ok(&format!("{layers} busybox"))
    );
    assert_eq!(inspect(&h1, "c3", "{{.State.Status}}"), "running");
    let events = "docker events --since 1m --until $(($(date +%s) + 1)) --filter container=c3 --format '{{.Action}}' | tail -3";
    // Pontoon unpauses once the layer is stored, and Docker once the image is stored.
    let expected = if is_docker() {
        "pause\ncommit\nunpause"
    } else {
        "pause\nunpause\ncommit"
    };
    assert_eq!(h1.ok(events), expected);
    assert_eq!(h1.sh("docker commit -c 'RUN x' c3").status, 1);
    assert_eq!(h1.sh("docker commit missing").status, 1);
    lab.assert_clean();
}
