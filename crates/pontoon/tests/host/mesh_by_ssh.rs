//! `pontoon mesh add`, `upgrade` and `leave` with Pontoon's engine. `keeps_docker` has them beside Docker.

use crate::common::background::PingMonitor;
use crate::common::{Shell as _, TestLab, binary, eventually_eq, skip_on_docker, wait_until};
use crate::machine::Machine;

#[lab::test(full, busy)]
fn engines_join_a_mesh_and_leave_it_with_their_own_settings() {
    if skip_on_docker("the mesh is Pontoon's") {
        return;
    }
    let lab = TestLab::without_daemons(&[2]);
    let [h1, h2] = lab.hosts();
    let [m1, m2] = [&h1, &h2].map(Machine::boot);
    std::fs::copy(binary(), m1.root().join("pontoon")).unwrap();
    let key = m1.ok(
        "mkdir -p /root/.ssh && cd /root/.ssh && ssh-keygen -qN '' -t ed25519 -f id_ed25519 &&
         echo StrictHostKeyChecking accept-new >config && cat id_ed25519.pub",
    );
    m2.ok(&format!(
        "mkdir -p /root/.ssh && echo {key} >/root/.ssh/authorized_keys"
    ));
    m1.ok(r#"mkdir /etc/docker && (umask 077; echo '{ "labels": ["zone=a"] }' >/settings) && ln -s /settings /etc/docker/daemon.json && /pontoon install"#);
    m1.use_socket("/run/pontoon.sock");
    m2.use_socket("/run/pontoon.sock");
    h1.import_busybox().unwrap();
    h1.ok("docker run -d --name own --stop-signal KILL busybox sleep 1d");
    let settings = || {
        m1.ok("stat -c %a /settings; cat /settings; readlink /etc/docker/daemon.json; ls /etc/pontoon /var/lib/pontoon/mesh; true")
    };
    let before = settings();
    let process = h1.ok("docker inspect -f {{.State.Pid}} own");
    let refusal = |line: &str| {
        let said = m1.ok(&format!("! pontoon {line} 2>&1"));
        println!("{said}");
        said
    };

    let add = format!("mesh add localhost {}", h2.addr);
    assert!(refusal(&add).contains("--engine"));
    m1.ok(r#"cp /settings /good && echo '{"mtu": "x"}' >/settings"#);
    assert!(
        refusal(&format!("{add} --engine")).contains("would not start with its present settings")
    );
    m1.ok("cp /good /settings");
    let untouched = m2.footprint();
    assert!(
        refusal(&format!("{add} --engine --via 198.18.1.99 --timeout 3s"))
            .contains("open port 6783")
    );
    assert_eq!(settings(), before);
    assert_eq!(m2.footprint(), untouched);
    // Without the command, the host takes its changes back by itself.
    m1.ok("pontoon mesh add localhost --via 198.18.1.99 --password-file /etc/machine-id >/said 2>&1 &
         timeout 60 sh -c 'until grep -q \"wait until\" /said; do sleep 0.1; done' && grep mesh /settings && kill -9 $!");
    eventually_eq(60, before.clone(), settings);
    wait_until(60, "the agent has ended", || {
        m1.sh("pgrep -f 'node [a]gent'").status == 1
    });

    m1.ok(&format!(
        "pontoon {add} --engine && pontoon network create net && pontoon network expose net"
    ));
    assert_eq!(
        m1.ok("stat -c %a /settings /etc/pontoon/password-of-mesh-add"),
        "600\n600"
    );
    assert!(!m1.ok(&format!("pontoon {add}")).contains("restart"));
    h2.import_busybox().unwrap();
    h2.ok("docker run -d --name db --network net --stop-signal KILL busybox sleep 1d");
    h1.ok("docker network connect net own && docker create --name idle --network net busybox true");
    wait_until(30, "db answers", || {
        h1.sh("docker exec own ping -c 1 -W 1 db").status == 0
    });
    let flows = m2.ok("pontoon policy ls --all-hosts && pontoon flows --all-hosts");
    assert!(!flows.contains("warning"), "{flows}");

    let db = h2.ok("docker inspect -f {{.NetworkSettings.Networks.net.IPAddress}} db");
    let monitor = PingMonitor::in_netns(
        &h1,
        &format!("/proc/{}/root/proc/{process}/ns/net", m1.pid),
        &db,
    );
    m1.ok(&format!(
        "echo >>/pontoon && /pontoon mesh upgrade localhost {}",
        h2.addr
    ));
    assert_eq!(
        m2.ok("stat -Lc %s /proc/$(cat /run/pontoon.pid)/exe"),
        m1.ok("stat -c %s /pontoon")
    );
    assert_eq!(monitor.lost(), [""; 0]);

    assert!(refusal("mesh leave").contains("on the mesh: idle, own"));
    m1.ok("pontoon mesh leave --force");
    assert_eq!(h1.ok("docker inspect -f {{.State.Pid}} own"), process);
    assert_eq!(
        h1.ok("docker info -f {{.Labels}} && docker network ls -qf name=net"),
        "[zone=a]"
    );
    m1.ok("! grep mesh /settings && test ! -e /etc/pontoon/password-of-mesh-add && test ! -e /var/lib/pontoon/mesh");
    h1.ok("! ip link show mesh0");
    eventually_eq(20, "2".to_owned(), || m2.ok("pontoon mesh ls | wc -l"));

    m1.ok(&format!("pontoon {add}"));
    wait_until(30, "db answers again", || {
        h1.sh("docker run --rm --network net busybox ping -c 1 -W 1 db")
            .status
            == 0
    });
    let unnamed = m1.sh("pontoon mesh rm ''");
    assert!(unnamed.stderr.contains("the host's name is empty"));
    // A host that was removed must not bring its containers back by leaving and joining.
    m2.ok("systemctl stop pontoon.socket pontoon");
    wait_until(60, "h2 is removed", || {
        m1.sh("pontoon mesh rm h2").status == 0
    });
    m2.ok("systemctl start pontoon");
    wait_until(60, "doctor names the removal", || {
        m2.sh("pontoon doctor").stdout.contains("--mesh is waiting")
    });
    assert!(refusal(&add).contains("it stays out of its mesh"));
    let leave = format!("mesh leave {}", h2.addr);
    assert!(refusal(&leave).contains("on the mesh: db"));
    m2.ok("mount --bind -o ro /etc/docker /etc/docker");
    assert!(refusal(&format!("{leave} --force")).contains("Read-only"));
    h2.ok(&format!("docker exec db ip address | grep {db}"));
    m2.ok("umount /etc/docker");
    m1.ok(&format!("pontoon {leave} --force && pontoon {add}"));
    h2.ok(&format!(
        "docker exec db ip address >/dev/null && ! docker exec db ip address | grep {db}"
    ));

    // The other host still counts as connected.
    h1.ok("iptables -t raw -A PREROUTING -i eth0 -p udp -j DROP && iptables -t raw -A PREROUTING -p tcp --dport 6783 -j DROP && iptables -t raw -A PREROUTING -p tcp --sport 6783 -j DROP");
    let said = m1.ok(&format!("pontoon {leave} 2>&1"));
    assert!(said.contains("no other host has heard of it"), "{said}");
    h1.ok("iptables -t raw -F PREROUTING");
    wait_until(60, "h2 is removed again", || {
        m1.sh("pontoon mesh rm h2").status == 0
    });
    lab.assert_clean();
}
