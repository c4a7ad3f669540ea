//! `docker cp` with links, owners, folders in the way, read-only places, and stopped containers.

use crate::common::engine_lab::EngineLab;
use crate::common::{Shell as _, skip_on_docker};

/// Commands and what they print. `$L` lists files in the container with owner, size and target.
const COPIES: &[(&str, &str)] = &[
    ("docker cp src/. c1:/d1; $L /d1/f", "1000:1001 /d1/f"),
    (
        "docker cp -a src/f c1:/d1/owned; $L /d1/owned",
        "7:8 /d1/owned",
    ),
    (
        "tar c src | docker cp - c1:/tmp; $L /tmp/src/f",
        "1000:1001 /tmp/src/f",
    ),
    (
        "tar c src | docker cp -a - c1:/tmp; $L /tmp/src/f",
        "7:8 /tmp/src/f",
    ),
    ("docker cp src/link c1:/l1; $L /l1", "0:0 '/l1' -> 'f'"),
    ("docker cp -L src/link c1:/l2; $L /l2", "1000:1001 /l2"),
    ("docker cp c1:/d1/link back; readlink back", "f"),
    ("docker cp -L c1:/d1/chain - | tar xO", "hi"),
    (
        "docker cp c1:/d1/link - | tar tv | grep -o 'link.*'",
        "link -> f",
    ),
    ("docker cp c1:/dlink/. - | tar t | grep f", "f"),
    // The file that a link points at is written, also if it is missing, and also in a volume.
    ("docker cp src/f c1:/gone-link; $L /gone", "1000:1001 /gone"),
    ("docker cp src/f c1:/vlink; $L /vol/f", "1000:1001 /vol/f"),
    ("docker cp src/f c1:/d1/x", "cannot overwrite directory"),
    (
        "docker cp src/sub c1:/d1/y",
        "cannot overwrite non-directory",
    ),
    (
        "docker cp src/f c1:/no/such/dir",
        "Could not find the file /no/such in container c1",
    ),
    (
        "docker cp c1:/none .",
        "Could not find the file /none in container c1",
    ),
    ("docker cp src/f c1:/ro/f", "marked read-only"),
    (
        "docker cp src/f c2:/f",
        "container rootfs is marked read-only",
    ),
    (
        "docker cp src/f c2:/vol/f2; docker cp c2:/vol/f2 - | tar xO",
        "hi",
    ),
];

#[lab::test(full, swarm_endpoint)]
fn cp_of_links_owners_folders_and_read_only_places() {
    if skip_on_docker("Docker 20.10 looks up the container's user in the host's list of users") {
        return;
    }
    let (lab, h1) = EngineLab::start();
    let dir = h1.dir().join("cp").display().to_string();
    h1.ok(&format!(
        "mkdir -p {dir}/src/sub; cd {dir}/src; echo hi >f; chown 1000:1001 f; ln -s f link; ln -s link chain"
    ));
    h1.ok("docker run -d --stop-timeout 0 --name c1 --user 7:8 -v vol:/vol -v vol2:/ro:ro busybox sleep 3600");
    h1.ok("docker run --read-only --name c2 -v vol:/vol busybox true");
    h1.ok("docker exec -u 0 c1 sh -c 'mkdir -p /tmp /d1/x/f /d1/y; touch /d1/y/sub; ln -s /d1 /dlink; ln -s gone /gone-link; \
           ln -s /vol /vlink'");
    for stopped in [false, true] {
        if stopped {
            h1.ok("docker stop c1");
        }
        for (command, expected) in COPIES {
            // A stopped container's files are listed through a copy of its file system.
            let list = match stopped {
                false => "docker exec c1 stat -c '%u:%g %N'",
                true => "docker run --rm --volumes-from c1 $(docker commit c1) stat -c '%u:%g %N'",
            };
            let line = format!(
                "cd {dir}; rm -f back; ({}) 2>&1",
                command.replace("$L", list)
            );
            let output = h1.sh(&line).stdout;
            assert!(output.contains(expected), "{command}: {output}");
        }
    }
    lab.assert_clean();
}
