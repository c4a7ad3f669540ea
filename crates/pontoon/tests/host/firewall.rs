//! Containers beside the host's own firewall.

use lab::Host;

use crate::common::container::{address, run};
use crate::common::{
    Shell as _, TestLab, binary, connect, eventually_eq, skip_on_docker, start_daemon, swarm_init,
    wait_until,
};

fn serve(host: &Host, name: &str, options: &str) {
    run(host, name, options);
    host.ok(&format!(
        "docker exec -d {name} nc -ll -p 80 -e echo {name}"
    ));
}

#[lab::test(full)]
fn containers_pass_a_forward_chain_that_drops_also_after_a_reload() {
    if skip_on_docker("dockerd does not restore its rules") {
        return;
    }
    let lab = TestLab::without_daemons(&[2]);
    let [h1, h2] = lab.hosts();
    h1.ok("iptables -P FORWARD DROP");
    start_daemon(&h1, &[]);
    h1.import_busybox().unwrap();
    h1.ok("docker network create -o com.docker.network.bridge.name=shop shop");
    serve(&h1, "web", "--network shop -p 8080:80");
    let published = || connect(&h2, &format!("{} 8080", h1.addr));
    eventually_eq(5, "web".to_owned(), published);
    h1.ok(&format!("docker exec web ping -c 1 -W 2 {}", h2.addr));
    h2.ok(&format!("ip route add 172.16.0.0/12 via {}", h1.addr));
    assert_eq!(
        connect(&h2, &format!("{} 80", address(&h1, "web", "shop"))),
        "",
        "our own table still filters"
    );

    h1.ok("iptables -F; iptables -X; iptables -P FORWARD ACCEPT; iptables -A FORWARD -j REJECT");
    eventually_eq(5, "web".to_owned(), published);
    h1.ok("docker rm -f web && docker network rm shop");
    assert!(!h1.ok("iptables -S").contains("shop"));
    h1.stop_daemon().unwrap();
    start_daemon(&h1, &["--firewall-accept=false"]);
    assert_eq!(h1.ok("iptables -S | grep -c PONTOON || true"), "0");
    lab.assert_clean();
}

/// A slow `firewall-cmd` that notes its calls, and hangs for as long as the file `hang` exists.
const FIREWALL_CMD: &str = r#"#!/bin/sh
cd "$(dirname "$0")"
for _ in $(seq 900); do
  [ -e hang ] || break
  echo $$ >>hung
  sleep 0.2
done
sleep 0.2
echo "$@" >>calls
"#;

#[lab::test(full)]
fn a_new_bridge_waits_for_a_slow_firewall_but_not_for_a_hung_one() {
    if skip_on_docker("dockerd does not run firewall-cmd") {
        return;
    }
    let lab = TestLab::without_daemons(&[1]);
    let [h1] = lab.hosts();
    let programs = h1.dir().join("programs");
    let dir = programs.display();
    let daemon = format!(
        "#!/bin/sh\nPATH={dir}:$PATH exec {} \"$@\"\n",
        binary().display()
    );
    std::fs::create_dir(&programs).unwrap();
    std::fs::write(programs.join("daemon"), daemon).unwrap();
    std::fs::write(programs.join("firewall-cmd"), FIREWALL_CMD).unwrap();
    h1.ok(&format!("chmod +x {dir}/*"));
    h1.ok("iptables -P FORWARD DROP && nft add table inet firewalld");
    h1.spawn_pontoon(&programs.join("daemon"), &[]).unwrap();
    h1.import_busybox().unwrap();
    let create = |name: &str| {
        h1.ok(&format!(
            "docker network create -o com.docker.network.bridge.name={name} {name}"
        ))
    };
    let is_accepted = |name: &str| {
        let calls = std::fs::read_to_string(programs.join("calls")).unwrap();
        calls.contains(&format!("--add-interface={name}"))
            && h1.ok("iptables -S PONTOON-FORWARD").contains(name)
    };
    create("first");
    assert!(is_accepted("first"));

    h1.ok(&format!("touch {dir}/hang"));
    create("second");
    create("third");
    run(&h1, "web", "--network third");
    h1.ok(&format!("ping -c 1 -W 5 {}", address(&h1, "web", "third")));
    let hung = h1.ok(&format!("sort -u {dir}/hung | wc -l"));
    assert_eq!(hung, "1", "all this happened while one call hung");
    let log = std::fs::read_to_string(h1.log()).unwrap();
    assert_eq!(log.matches("firewall-cmd does not answer").count(), 1);

    let found = h1.sh(&format!("{} doctor | grep ^firewall", binary().display()));
    assert!(found.stdout.contains("has no rule for third"), "{found:?}");
    assert!(
        !found.stdout.contains(" ok ") && !found.stdout.contains("first"),
        "{found:?}"
    );

    h1.ok(&format!("rm {dir}/hang"));
    wait_until(20, "the firewall has caught up", || {
        is_accepted("second") && is_accepted("third")
    });
    create("fourth");
    assert!(is_accepted("fourth"));
    lab.assert_clean();
}

#[lab::test(full)]
fn rules_in_docker_user_protect_published_ports() {
    let lab = TestLab::new(&[3]);
    let [h1, h2, h3] = lab.hosts();
    serve(&h1, "web", "-p 8080:80");
    let port = format!("{} 8080", h1.addr);
    eventually_eq(5, "web".to_owned(), || connect(&h3, &port));
    h1.ok(&format!("iptables -I DOCKER-USER -s {} -j DROP", h3.addr));
    assert_eq!([connect(&h2, &port), connect(&h3, &port)], ["web", ""]);
    lab.assert_clean();
}

#[lab::test(full)]
fn the_saved_ruleset_loads_again() {
    if skip_on_docker("the tables are Pontoon's") {
        return;
    }
    let lab = TestLab::with_flags(&[2], &["--ipv6"]);
    let [h1, h2] = lab.hosts();
    serve(&h1, "web", "-p 9070-9089:70-89 -p 7000-7100:7000-7100/udp");
    swarm_init(&h1);
    h1.ok("docker service create --no-resolve-image --stop-grace-period 0s --name s -p 8090:80 busybox sleep 1d");
    let shifted = || connect(&h2, &format!("{} 9080", h1.addr));
    eventually_eq(5, "web".to_owned(), shifted);
    let file = h1.dir().join("saved.nft").display().to_string();
    let flags = &["--ipv6"];
    for input_rule in [
        "true",
        "iptables -A INPUT -p tcp --dport 1 -j DROP && ip6tables -A INPUT -p tcp --dport 1 -j DROP",
    ] {
        h1.ok(input_rule);
        h1.ok(&format!("(echo flush ruleset; nft list ruleset) >{file}"));
        h1.stop_daemon().unwrap();
        h1.ok(&format!("nft -f {file}"));
        start_daemon(&h1, flags);
        // nft has loaded the shift as a choice among ports, so the daemon has to replace that rule.
        eventually_eq(5, ["web"; 3].map(String::from), || {
            [shifted(), shifted(), shifted()]
        });
    }
    h1.ok(&format!(
        "nft list ruleset >{file} && unshare --net nft -f {file}"
    ));
    lab.assert_clean();
}

#[lab::test(full)]
fn explain_tries_a_port_and_names_the_rule_that_drops_it() {
    if skip_on_docker("explain is Pontoon's") {
        return;
    }
    let lab = TestLab::new(&[2]);
    let [h1, h2] = lab.hosts();
    serve(&h2, "far", "-p 8080:80");
    h1.ok("docker network create n");
    run(&h1, "c1", "--network n");
    serve(&h1, "c2", "--network n");
    let explain = |what: &str| {
        h1.sh(&format!(
            "{} network explain c1 {what} 2>&1",
            binary().display()
        ))
    };
    let says = |what: &str, status, part: &str| {
        let output = explain(what);
        assert!(
            output.stdout.contains(part) && output.status == status,
            "{what}: {output:?}"
        );
    };
    let far = format!("{} 8080", h2.addr);
    wait_until(5, "both listen", || {
        explain(&far).status == 0 && explain("c2 80").status == 0
    });
    says("c2 81/tcp", 1, ":81/tcp is closed");
    says("c2 53/udp", 1, ":53/udp is closed");
    says("c2 80/sctp", 1, "invalid port \"80/sctp\"");

    h1.ok("iptables -I DOCKER-USER -p tcp --dport 8080 -j DROP");
    let handle =
        h1.ok("nft -a list chain ip filter DOCKER-USER 2>/dev/null | awk '/8080/ {print $NF}'");
    says(
        &far,
        1,
        &format!(
            "dropped on this host by the rule with handle {handle} of chain ip filter DOCKER-USER"
        ),
    );
    h1.ok("nft 'add table inet mine; add chain inet mine every { type filter hook forward priority 0; policy drop; }'");
    says(
        &h2.addr.to_string(),
        1,
        "dropped on this host by the policy of chain inet mine every",
    );
    assert!(!h1.ok("nft list tables").contains("trace"));
    h1.ok("nft delete table inet mine");
    lab.assert_clean();
}
