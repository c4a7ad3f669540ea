//! Containers: start one, look at it, ping and resolve names from it.

use std::collections::BTreeSet;

use lab::Host;

use super::Shell as _;

/// `docker run -d` of a container that sleeps; returns its id.
pub fn run(host: &Host, name: &str, options: &str) -> String {
    host.ok(&format!(
        "docker run -d --name {name} --stop-timeout 0 {options} busybox sleep 3600"
    ))
}

/// `docker inspect -f <template>`
pub fn inspect(host: &Host, container: &str, template: &str) -> String {
    host.ok(&format!("docker inspect -f '{template}' {container}"))
}

pub fn pid(host: &Host, container: &str) -> String {
    inspect(host, container, "{{.State.Pid}}")
}

pub fn address(host: &Host, container: &str, network: &str) -> String {
    let template = format!("{{{{(index .NetworkSettings.Networks \"{network}\").IPAddress}}}}");
    let address = inspect(host, container, &template);
    assert!(
        address.parse::<std::net::Ipv4Addr>().is_ok(),
        "{container} has address {address:?} on {network}"
    );
    address
}

pub fn address_v6(host: &Host, container: &str, network: &str) -> String {
    let template =
        format!("{{{{(index .NetworkSettings.Networks \"{network}\").GlobalIPv6Address}}}}");
    let address = inspect(host, container, &template);
    assert!(
        address.parse::<std::net::Ipv6Addr>().is_ok(),
        "{container} has address {address:?} on {network}"
    );
    address
}

/// Whether a ping from the container is answered within a second.
pub fn can_ping(host: &Host, container: &str, target: &str) -> bool {
    can_ping_with_size(host, container, target, 56)
}

/// [`can_ping`] with this many bytes of payload.
pub fn can_ping_with_size(host: &Host, container: &str, target: &str, size: u16) -> bool {
    let ping = format!("docker exec {container} ping -c1 -W1 -s{size} {target}");
    is_answered(host, &ping)
}

/// [`can_ping_with_size`] by IPv6, also if the target is a name.
pub fn can_ping_v6(host: &Host, container: &str, target: &str, size: u16) -> bool {
    let ping = format!("docker exec {container} ping -6 -c1 -W1 -s{size} {target}");
    is_answered(host, &ping)
}

/// Whether a ping from the namespace of process `pid` is answered within 0.2 seconds. Works while the daemon is down.
pub fn can_ping_without_daemon(host: &Host, pid: &str, address: &str) -> bool {
    is_answered(
        host,
        &format!("nsenter -t {pid} -n ping -q -c1 -W 0.2 {address}"),
    )
}

/// Runs a command that sends one ping. Slow links lose packets, so it gets three tries there.
fn is_answered(host: &Host, ping: &str) -> bool {
    let tries = if super::has_slow_links() { 3 } else { 1 };
    (0..tries).any(|_| host.sh(ping).status == 0)
}

/// IPv4 addresses of a name, as the container's resolver says.
pub fn resolve(host: &Host, container: &str, name: &str) -> BTreeSet<String> {
    look_up(host, container, "a", name)
}

pub fn resolve_v6(host: &Host, container: &str, name: &str) -> BTreeSet<String> {
    look_up(host, container, "aaaa", name)
}

fn look_up(host: &Host, container: &str, kind: &str, name: &str) -> BTreeSet<String> {
    // Bounded in time: a name that the resolver does not know is forwarded to a server that no lab can reach.
    let seconds = super::answer_limit(2);
    let line = format!("docker exec {container} timeout {seconds} nslookup -type={kind} {name}");
    let output = host.sh(&line).stdout;
    // The server and its address come first; after an empty line `Name:` and `Address:` of each answer.
    let answers = output.split_once("\n\n").map_or("", |(_, answers)| answers);
    let addresses = answers
        .lines()
        .filter_map(|line| line.strip_prefix("Address:"));
    addresses
        .map(|address| address.trim().to_string())
        .collect()
}

/// Number of datagrams that arrived at the container and found no listener (`NoPorts` in the kernel's counters).
pub fn unclaimed_datagrams(host: &Host, container: &str) -> String {
    let counter = "grep Udp: /proc/net/snmp";
    host.ok(&format!(
        "docker exec {container} sh -c '{counter}' | tail -1 | cut -d' ' -f3"
    ))
}

/// Makes images from the machine's nginx and Redis, with busybox, that start like the official ones.
pub fn import_servers(host: &Host) {
    for (name, program, arguments) in [
        ("nginx", "nginx", r#""-g", "daemon off;""#),
        ("redis", "redis-server", r#""--protected-mode", "no""#),
    ] {
        host.ok(&format!(
            "set -e; mkdir {dir}/{name}; cd {dir}/{name}; mkdir -p bin etc run var/lib/nginx var/log/nginx; \
             cp $(which {program} busybox) bin; ln -s busybox bin/nc; \
             cp --parents $(ldd bin/{program} | grep -o '/[^ ]*') .; \
             echo nobody:x:65534:65534::/: >etc/passwd; printf 'nobody:x:65534:\\nnogroup:x:65534:\\n' >etc/group; \
             tar -c . | docker import -c 'CMD [\"{program}\", {arguments}]' - {name}:alpine",
            dir = host.dir().display()
        ));
    }
}
