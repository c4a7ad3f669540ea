//! Replaces `pontoon plugin` of an earlier release by this one, under dockerd's running containers.

use std::path::Path;

use crate::common::background::{Background, PingMonitor};
use crate::common::container::{address, can_ping, run};
use crate::common::last_release;
use crate::common::{Shell as _, TestLab, binary, wait_until};

#[test]
#[ignore = "`make test-all PARTS=upgrade` runs it"]
fn plugin_keeps_networks_addresses_and_ports() {
    let lab = TestLab::without_daemons(&[2]);
    let [h1, outside] = lab.hosts();
    // Docker looks for sockets in one fixed directory.
    let name = format!("pontoon{}", std::process::id());
    let socket = format!("/run/docker/plugins/{name}.sock");
    let _remove_socket = std::mem::DropGuard::new(socket.clone(), |socket| {
        let _ = std::fs::remove_file(socket);
    });
    let dir = h1.dir().join("plugin").display().to_string();
    let start = |program: &Path| {
        let line = format!(
            "{} plugin --socket {socket} --data-root {dir}-data --exec-root {dir}-run --pidfile {dir}.pid",
            program.display()
        );
        let plugin = Background::start(&h1, &line);
        wait_until(20, "the plugin is ready", || {
            plugin.output().contains("plugin is ready")
        });
        plugin
    };
    let earlier = start(&last_release::program());
    h1.spawn_dockerd(&[]).unwrap();
    h1.import_busybox().unwrap();
    let create = format!("docker network create -d {name} --ipam-driver {name}");
    h1.ok(&format!(
        "{create} --subnet 10.44.0.0/24 --ipv6 --subnet fd44::/64 net"
    ));
    h1.ok(&format!(
        "{create} --subnet 10.45.0.0/24 -o com.docker.network.bridge.enable_icc=false apart"
    ));
    h1.ok(&format!("{create} --subnet 10.46.0.0/24 --internal inner"));
    let serve = "docker run -d --stop-timeout 0";
    let httpd = "busybox sh -c 'echo hello >/index.html && httpd -f -h /'";
    h1.ok(&format!(
        "{serve} --name web --network net -p 8080:80 -p 5000-5009:6000-6009/udp -p 81 {httpd}"
    ));
    h1.ok(&format!(
        "{serve} --name alone --network apart -p 8081:80 {httpd}"
    ));
    run(&h1, "client", "--network net");
    h1.ok("docker network connect inner client");

    // Indexes and handles change if a link or rule is created again.
    let kernel_objects = || {
        h1.ok("ip -o link | cut -d: -f1,2; ip -4 -o addr; \
               nft --handle --stateless list ruleset | sed -n '/^table .* plugin-pontoon/,/^}/p'")
    };
    let before = kernel_objects();
    let pings = PingMonitor::start(&h1, "client", &outside.addr.to_string());
    wait_until(20, "pings are answered", || pings.answers() > 0);
    drop(earlier);
    let plugin = start(&binary());
    assert_eq!(kernel_objects(), before);
    assert_eq!(pings.lost(), Vec::<String>::new());
    for port in [8080, 8081] {
        let fetch = format!("wget -q -t 1 -T 5 -O - http://{}:{port}/", h1.addr);
        assert_eq!(outside.ok(&fetch), "hello");
    }

    run(&h1, "new", "--network net");
    assert_eq!(address(&h1, "new", "net"), "10.44.0.4");
    assert!(can_ping(&h1, "new", "web"));
    let refused = h1.sh("docker run --rm --network net -p 8080:80 busybox true");
    assert!(
        refused.stderr.contains("port is already allocated"),
        "{}",
        refused.stderr
    );
    h1.ok("docker rm -f web alone client new && docker network rm net apart inner");
    assert_eq!(h1.ok("ip -o link | grep -E ' (br-|vet[hc])' || true"), "");
    assert!(!plugin.output().contains(" ERROR "), "{}", plugin.output());
    drop(plugin);
    lab.assert_clean();
}
