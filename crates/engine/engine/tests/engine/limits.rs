//! Users, resource limits and system mounts.

use engine::StdStream;
use engine_types::container::{HostConfig, Ulimit};

use crate::world::{in_world, no_network, request, strings};

#[lab::test(quick)]
fn limits_users_and_system_mounts_follow_the_request() {
    in_world(async |world| {
        let mut request = request(
            &[
                "sh",
                "-c",
                "id -u; id -g; hostname; ulimit -n; busybox grep -c msgqueue.*4321 /proc/self/limits; busybox grep CapEff /proc/self/status; touch /x; mount | busybox grep -c ' /run '; busybox cat /proc/sys/net/ipv4/ip_unprivileged_port_start",
            ],
            HostConfig {
                readonly_rootfs: true,
                cap_add: Some(strings(&["NET_ADMIN"])),
                cap_drop: Some(strings(&["ALL"])),
                tmpfs: Some([("/run".to_owned(), "size=1m".to_owned())].into()),
                ..no_network()
            },
        );
        request.config.hostname = "box".to_owned();
        let resources = &mut request.host_config.as_mut().unwrap().resources;
        resources.ulimits = Some(vec![Ulimit {
            name: "nofile".to_owned(),
            hard: 77,
            soft: 77,
        }]);
        resources.pids_limit = Some(20);
        resources.memory = 64 << 20;
        let id = world.create_with(request).await;
        world.engine.start_container(&id).await.unwrap();
        world.exit_code(&id).await;
        let output = world.log_of(&id, StdStream::Stdout).await;
        let errors = world.log_of(&id, StdStream::Stderr).await;
        let lines: Vec<&str> = output.lines().collect();
        // The container's own limit, and the default for another one.
        assert_eq!(lines[..5], ["0", "0", "box", "77", "1"], "{output}");
        assert!(output.contains("CapEff:\t0000000000001000"), "{output}");
        assert_eq!(
            errors,
            "touch: /x: Read-only file system
"
        );
        assert_eq!(lines[lines.len() - 2..], ["1", "0"], "{output}");
    });
}
