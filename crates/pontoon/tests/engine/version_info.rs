//! `docker version` and `docker info`.

use crate::common::container::run;
use crate::common::{Differences, Shell as _, TestLab, is_docker};

#[lab::test(full)]
fn version_and_info_describe_the_engine() {
    let lab = TestLab::new(&[1]);
    let [h1] = lab.hosts();
    assert_eq!(
        h1.ok("curl -s --unix-socket ${DOCKER_HOST#unix://} http://docker/_ping"),
        "OK"
    );
    // The highest API version is 1.41 for 20.10, and 1.50 for the CLI.
    let version = if is_docker() { "1.41" } else { "1.50" };
    assert_eq!(
        h1.ok(
            "docker version -f '{{.Client.APIVersion}} {{.Server.MinAPIVersion}} {{.Server.Os}}'"
        ),
        {
            let oldest = if is_docker() { "1.12" } else { "1.24" };
            format!("{version} {oldest} linux")
        }
    );
    assert_eq!(
        h1.ok("DOCKER_API_VERSION=1.30 docker version -f '{{.Client.APIVersion}}'"),
        "1.30"
    );
    run(&h1, "running", "");
    h1.ok("docker create --name created busybox true");
    let info = h1.json("docker info -f '{{json .}}'");
    let mut rows = Differences::default();
    rows.compare_json(
        &info,
        [
            ("/Containers", "2"),
            ("/ContainersRunning", "1"),
            ("/Images", "1"),
            ("/Driver", r#""overlay2""#),
            ("/CgroupDriver", r#""cgroupfs""#),
            ("/OSType", r#""linux""#),
            ("/Architecture", r#""x86_64""#),
            ("/DefaultRuntime", r#""runc""#),
            ("/Swarm/LocalNodeState", r#""inactive""#),
            ("/Swarm/ControlAvailable", "false"),
        ],
    );
    rows.assert_none();
    assert_eq!(
        info["DockerRootDir"],
        h1.dir().join("data").to_str().unwrap()
    );
    for driver in ["bridge", "host", "ipvlan", "macvlan", "null", "overlay"] {
        let drivers = info["Plugins"]["Network"].as_array().unwrap();
        assert!(
            drivers.iter().any(|d| d == driver),
            "{driver} of {drivers:?}"
        );
    }
    assert_eq!(
        h1.ok("docker network ls --format '{{.Name}} {{.Driver}} {{.Scope}}' | sort"),
        "bridge bridge local\nhost host local\nnone null local"
    );
    lab.assert_clean();
}
