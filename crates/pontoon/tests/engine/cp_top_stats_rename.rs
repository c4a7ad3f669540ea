//! `docker cp`, `top`, `stats`, `rename`, `system prune` and `system df`.

use crate::common::Shell as _;
use crate::common::container::{inspect, run};
use crate::common::engine_lab::{EngineLab, is_swarm_endpoint, listed_name};

#[lab::test(full, swarm_endpoint)]
fn cp_top_stats_prune_df_and_rename() {
    let (lab, h1) = EngineLab::start();
    run(&h1, "c1", "");
    let dir = h1.dir().display().to_string();
    h1.ok(&format!(
        "mkdir -p {dir}/tree/sub && echo deep > {dir}/tree/sub/file"
    ));
    h1.ok(&format!("docker cp {dir}/tree c1:/tmp/"));
    assert_eq!(h1.ok("docker exec c1 cat /tmp/tree/sub/file"), "deep");
    h1.ok("docker exec c1 sh -c 'echo changed > /tmp/tree/sub/file'");
    h1.ok(&format!("docker cp c1:/tmp/tree {dir}/back"));
    assert_eq!(h1.ok(&format!("cat {dir}/back/sub/file")), "changed");
    assert_eq!(
        h1.ok("docker cp c1:/tmp/tree/sub/file - | tar -xO"),
        "changed"
    );
    h1.ok("docker stop c1");
    h1.ok(&format!(
        "docker cp {dir}/back/sub/file c1:/stopped && docker start c1"
    ));
    assert_eq!(h1.ok("docker exec c1 cat /stopped"), "changed");

    let top = h1.ok("docker top c1");
    assert!(
        top.starts_with("UID") && top.lines().count() == 2 && top.ends_with("sleep 3600"),
        "{top}"
    );
    assert_eq!(
        h1.ok("docker top c1 -o pid,comm | tail -1 | awk '{print $2}'"),
        "sleep"
    );

    assert_eq!(
        h1.ok("docker stats --no-stream --format '{{.Name}} {{.PIDs}}'"),
        listed_name("c1") + " 1"
    );
    let stats =
        h1.ok("docker stats --no-stream --format '{{.MemUsage}} {{.CPUPerc}} {{.NetIO}}' c1");
    assert!(
        !stats.starts_with("0B") && !stats.ends_with(" 0B / 0B"),
        "{stats}"
    );

    // Sizes count hard links once. A stopped container has a row without figures.
    h1.ok("docker run --name sized busybox sh -c 'head -c 5000 /dev/zero >/a; ln /a /b'");
    assert_eq!(inspect(&h1, "-s sized", "{{.SizeRw}}"), "5000");
    let size = h1.ok("docker ps -as --filter name=sized --format '{{.Size}}'");
    assert!(size.starts_with("5kB (virtual "), "{size}");
    assert_eq!(
        h1.ok("docker stats --no-stream --format '{{.CPUPerc}} {{.MemUsage}} {{.PIDs}}' sized"),
        "0.00% 0B / 0B 0"
    );

    h1.ok("docker create --name unused busybox true");
    h1.ok("docker volume create unused && docker system prune -f -a --volumes --filter label!=x");
    assert_eq!(
        h1.ok("docker ps -a --format '{{.Names}}'"),
        listed_name("c1")
    );
    // The manager keeps its copy of an image that a worker uses.
    let copies = if is_swarm_endpoint() { 2 } else { 1 };
    assert_eq!(
        h1.ok("docker system df --format '{{.Type}} {{.TotalCount}} {{.Active}}' | head -2"),
        format!("Images {copies} 1\nContainers 1 1")
    );

    // Two renames, because `c1` may still match the beginning of the id.
    h1.ok("docker rename c1 former && docker rename former renamed && docker exec renamed true");
    assert_eq!(h1.sh("docker exec former true").status, 1);
    assert_eq!(inspect(&h1, "renamed", "{{.Name}}"), "/renamed");
    run(&h1, "c1", "");
    assert_eq!(h1.sh("docker rename c1 renamed").status, 1);
    lab.assert_clean();
}
