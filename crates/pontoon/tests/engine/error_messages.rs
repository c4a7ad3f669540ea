//! Docker's error messages and exit codes, and nothing left behind by a command that failed.
//!
//! Each row is a command, its exit code and its standard error without the CLI's frame, with ids as `<id>`. The texts are those
//! of Docker 28 (`daemon/`, `libnetwork/`, `runconfig/`, `api/types/`). Where 20.10 says something else, the row has that too.

use crate::common::container::run;
use crate::common::error_table::{assert_errors, row};
use crate::common::{Shell as _, TestLab, footprint, skip_part_on_docker};
use lab::Host;

const NO_CONTAINER: &str = "No such container: nope";

/// Commands that work in Docker, and that docs/limits.md lists as missing here.
fn assert_unsupported_commands_say_so(host: &Host) {
    let output = host.sh("docker import http://127.0.0.1:1/files.tar");
    let text = "importing from a URL is not supported by this engine";
    assert!(
        output.status != 0 && output.stderr.contains(text),
        "{output:?}"
    );
}

#[lab::test(full)]
fn container_commands_fail_like_dockers() {
    let lab = TestLab::new(&[1]);
    let [h1] = lab.hosts();
    run(&h1, "c1", "");
    h1.ok("docker create --name made busybox true");
    let before = footprint(&h1);
    if !skip_part_on_docker() {
        assert_unsupported_commands_say_so(&h1);
    }
    assert_errors(
        &h1,
        &[
            row("docker run --rm busybox /no/such", 127, "exec: \"/no/such\": stat /no/such: no such file or directory…"),
            row("docker run --rm busybox /etc", 126, "exec: \"/etc\": …"),
            row("docker run --pull never no-such", 125, "No such image: no-such:latest"),
            row("docker run --name c1 busybox true", 125,
                "Conflict. The container name \"/c1\" is already in use by container \"<id>\". You have to remove (or rename) that container to be able to reuse that name."),
            row("docker run --name -bad busybox true", 125,
                "Invalid container name (-bad), only [a-zA-Z0-9][a-zA-Z0-9_.-] are allowed"),
            row("docker run --rm -u nosuch busybox true", 125, "unable to find user nosuch: no matching entries in passwd file"),
            row("docker run --rm -w rel busybox true", 125, "the working directory 'rel' is invalid, it needs to be an absolute path"),
            row("docker run --rm --mount type=bind,src=/nope/nope,dst=/x busybox true", 125,
                "invalid mount config for type \"bind\": bind source path does not exist: /nope/nope"),
            row("docker run --rm -v /nope/nope:relative busybox true", 125,
                "invalid volume specification: '/nope/nope:relative': invalid mount config for type \"bind\": invalid mount path: 'relative' mount path must be absolute"),
            row("docker run --rm --memory 1k busybox true", 125, "Minimum memory limit allowed is 6MB"),
            row("docker run --rm --cap-add NOPE busybox true", 125, "invalid CapAdd: unknown capability: \"CAP_NOPE\""),
            row("docker run --rm --runtime nope busybox true", 125, "unknown or invalid runtime name: nope").in_20_10("Unknown runtime specified nope"),
            row("docker start nope", 1, "No such container: nope\nError: failed to start containers: nope"),
            row("docker stop nope", 1, NO_CONTAINER),
            row("docker restart nope", 1, NO_CONTAINER),
            row("docker kill nope", 1, "cannot kill container: nope: No such container: nope")
                .in_20_10("Cannot kill container: nope: No such container: nope"),
            row("docker kill made", 1, "cannot kill container: made: container <id> is not running")
                .in_20_10("Cannot kill container: made: Container <id> is not running"),
            row("docker kill -s NOPE c1", 1, "cannot kill container: c1: invalid signal: NOPE").in_20_10("Invalid signal: NOPE"),
            row("docker rm nope", 1, NO_CONTAINER),
            row("docker rm -f nope", 0, NO_CONTAINER),
            row("docker rm c1", 1, "cannot remove container \"c1\": container is running: stop the container before removing or force remove")
                .in_20_10("You cannot remove a running container <id>. Stop the container before attempting removal or force remove"),
            row("docker exec nope true", 1, NO_CONTAINER),
            row("docker exec made true", 1, "container <id> is not running").in_20_10("Container <id> is not running"),
            row("docker inspect nope", 1, "Error: No such object: nope"),
            row("docker logs nope", 1, NO_CONTAINER),
            row("docker wait nope", 1, NO_CONTAINER),
            row("docker attach nope", 1, NO_CONTAINER),
            row("docker top nope", 1, NO_CONTAINER),
            row("docker top made", 1, "container <id> is not running").in_20_10("Container <id> is not running"),
            row("docker pause made", 1, "container <id> is not running").in_20_10("Container <id> is not running"),
            row("docker unpause c1", 1, "Container <id> is not paused"),
            row("docker rename c1 c1", 1, "Renaming a container with the same name as its current name\nError: failed to rename container named c1"),
            row("docker rename c1 made", 1,
                "Error when allocating new name: Conflict. The container name \"/made\" is already in use by container \"<id>\". You have to remove (or rename) that container to be able to reuse that name.\nError: failed to rename container named c1"),
            row("docker cp nope:/etc/passwd /tmp/x", 1, NO_CONTAINER),
            row("docker cp c1:/nope /tmp/x", 1, "Could not find the file /nope in container c1"),
            row("docker rmi nope", 1, "No such image: nope:latest"),
            row("docker rmi busybox", 1,
                "conflict: unable to remove repository reference \"busybox\" (must force) - container <id> is using its referenced image <id>"),
            row("docker tag nope x", 1, "No such image: nope:latest"),
            row("docker save nope > /dev/null", 1, "No such image: nope…"),
            row("docker ps --filter nope=1", 1, "invalid filter 'nope'").in_20_10("Invalid filter 'nope'"),
            row("docker ps --filter status=nope", 1, "invalid filter 'status=nope': …").in_20_10("Invalid filter 'status=nope'"),
        ],
    );
    assert_eq!(footprint(&h1), before);
    lab.assert_clean();
}
