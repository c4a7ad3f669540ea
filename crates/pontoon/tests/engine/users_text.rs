//! What users type stays text in files, terminals and the log, and a mistyped setting is refused.

use crate::common::swarm::{CREATE_SERVICE, node_id, task_on, wait_for_replicas};
use crate::common::{Shell as _, TestLab, binary, skip_on_docker};

#[lab::test(quick)]
fn control_characters_reach_no_file_and_no_terminal() {
    if skip_on_docker("Docker writes them") {
        return;
    }
    let lab = TestLab::swarm(&[1]);
    let [host] = lab.hosts();
    for command in [
        r#"docker create --domainname "$(printf 'a\n192.0.2.1 db')" busybox true"#,
        r#"docker create --dns-option "$(printf 'a\nnameserver 192.0.2.1')" busybox true"#,
        r#"docker service create -d --host "$(printf 'a\033[2J:192.0.2.1')" busybox"#,
        r#"docker network create "$(printf 'a\033[2J')""#,
    ] {
        let output = host.sh(command);
        assert!(output.stderr.contains("control character"), "{output:?}");
    }

    host.ok(&format!(
        r#"{CREATE_SERVICE} --name web --hostname '{{{{printf "a\n192.0.2.1 db"}}}}' busybox sleep 1d"#
    ));
    wait_for_replicas(30, &host, "web", "1/1");
    let task = task_on(&host, "web");
    let hosts = host.ok(&format!("docker exec {task} cat /etc/hosts"));
    assert!(hosts.contains("a\u{fffd}192.0.2.1"), "{hosts}");

    let pontoon = binary();
    for arguments in [format!("{task} $CODE"), "$CODE web".into()] {
        let said = host.sh(&format!(
            r"CODE=$(printf 'a\033[2Jb'); {} network explain {arguments} 2>&1",
            pontoon.display()
        ));
        assert!(said.stdout.contains("[2Jb"), "{said:?}");
        assert!(!said.stdout.contains('\x1b'), "{said:?}");
    }
    lab.assert_clean();
}

#[lab::test(quick)]
fn a_mistyped_setting_is_refused_with_the_nearest_one() {
    if skip_on_docker("the settings are Pontoon's") {
        return;
    }
    let lab = TestLab::swarm(&[1]);
    let [host] = lab.hosts();
    host.ok(&format!("{CREATE_SERVICE} --name web --replicas 0 busybox"));
    for (command, meant) in [
        ("docker create -l pontoon.DNS=host busybox true", "dns"),
        (
            "docker network create -d overlay -o pontoon.multicats=true n",
            "multicast",
        ),
        (
            "docker service update -d --label-add pontoon.writer=many web",
            "writers",
        ),
        (
            "docker service update -d --container-label-add pontoon.images=local web",
            "image",
        ),
        (
            &format!(
                "docker node update --label-add pontoon.relays=true {}",
                node_id(&host)
            ),
            "relay",
        ),
    ] {
        let output = host.sh(command);
        let hint = format!("did you mean pontoon.{meant}?");
        assert!(output.stderr.contains(&hint), "{command}: {output:?}");
    }
    let output = host.sh("docker service update -d --publish-add 8081:80 --label-add pontoon.publish.8018.bind=127.0.0.1 web");
    assert!(
        output.stderr.contains("not publish port 8018"),
        "{output:?}"
    );
    assert_eq!(host.ok("docker ps -aq; docker network ls -qf name=^n$"), "");
    lab.assert_clean();
}
