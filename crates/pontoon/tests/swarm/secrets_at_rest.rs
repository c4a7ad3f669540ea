//! What is secret in a swarm is on no disk in the clear, and only root can read the files with keys.

use crate::common::swarm::{CREATE_SERVICE, task_on, wait_for_replicas};
use crate::common::{Shell as _, TestLab, skip_on_docker};

#[lab::test(full)]
fn secrets_are_on_no_disk_in_the_clear() {
    if skip_on_docker("Docker keeps its managers' log in another place") {
        return;
    }
    let lab = TestLab::swarm(&[2]);
    let [h1, h2] = lab.hosts();
    h1.ok("printf in-the-clear | docker secret create s - && printf in-the-clear | docker config create c -");
    h1.ok(&format!(
        "{CREATE_SERVICE} --name app --mode global --secret s busybox sleep infinity"
    ));
    wait_for_replicas(30, &h1, "app", "2/2");
    for host in [&h1, &h2] {
        let task = task_on(host, "app");
        let read = host.ok(&format!("docker exec {task} cat /run/secrets/s"));
        assert_eq!(read, "in-the-clear");
        let filesystem = host.ok(&format!("docker exec {task} df -T /run/secrets/s"));
        assert!(filesystem.contains("tmpfs"), "{filesystem}");
        let data = host.dir().join("data").display().to_string();
        let found = host.ok(&format!("grep -rlF in-the-clear {data} || true"));
        assert_eq!(found, "", "{}", host.name);
        // The search finds what is there, such as the mount of the secret.
        host.ok(&format!("grep -rqF /run/secrets/s {data}"));
        let log = std::fs::read_to_string(host.log()).unwrap();
        assert!(!log.contains("in-the-clear"));

        // Others may read certificates and addresses.
        let open = host.ok(&format!(
            "find {data}/swarm -type f -perm /077 -not -name '*.crt' -not -name docker-state.json"
        ));
        assert_eq!(open, "");
        // Whoever can use the API is root on the host.
        let socket = host.ok(&format!("stat -c %a {}", host.socket().display()));
        assert_eq!(socket, "660");
    }
    h1.ok("docker service rm app");
    lab.assert_clean();
}
