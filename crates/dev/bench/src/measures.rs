//! The list of figures, what each is compared with, and the target for its ratio.

use crate::balance::{self, Route};
use crate::engine::Engine::{
    Docker, Installed, InstalledDocker, InstalledWithCrun, KernelEsp, OverEtcd, OverMesh, Podman,
    Pontoon, SlowPath,
};
use crate::engine::{Engine, Engines};
use crate::two_hundred::figures;
use crate::world::Take;
use crate::{
    bridge, commands, crowd, dns, encrypted, failover, flannel, memory, mixed, publish, pull,
    service,
};
use crate::{start, traffic, vpn, web};

use Aim::{AtLeast, AtMost};

/// A figure: its name, number of rounds, and how it is measured.
#[derive(Clone, Copy)]
pub struct Measure {
    pub name: &'static str,
    pub unit: &'static str,
    pub aim: Aim,
    pub rounds: usize,
    pub take: Take,
    /// Pontoon alone, in a swarm, over etcd or in a mesh, or a swarm of both.
    pub ours: &'static Engines,
    /// Engines that Pontoon is compared with.
    pub others: &'static [Other],
    /// A kernel module that the peer needs for this, and not every kernel has.
    pub needs: Option<&'static str>,
}

/// Target for the ratio of Pontoon's figure to another's.
#[derive(Clone, Copy)]
pub enum Aim {
    AtLeast(f64),
    AtMost(f64),
}

impl Aim {
    pub fn met(self, ratio: f64) -> bool {
        match self {
            Self::AtLeast(aim) => ratio >= aim,
            Self::AtMost(aim) => ratio <= aim,
        }
    }

    /// Returns the aim of being no worse than the other side.
    pub fn level(self) -> Self {
        match self {
            Self::AtLeast(_) => Self::AtLeast(1.0),
            Self::AtMost(_) => Self::AtMost(1.0),
        }
    }

    pub fn value(self) -> f64 {
        match self {
            Self::AtLeast(aim) | Self::AtMost(aim) => aim,
        }
    }
}

#[derive(Clone, Copy)]
pub enum Other {
    Engine(Engine),
    /// Another route between Pontoon's hosts.
    Ours(&'static str, Take),
}

const fn measure(
    name: &'static str,
    unit: &'static str,
    aim: Aim,
    rounds: usize,
    take: Take,
) -> Measure {
    Measure {
        name,
        unit,
        aim,
        rounds,
        take,
        ours: &[Pontoon; 2],
        others: &[Other::Engine(Docker)],
        needs: None,
    }
}

impl Measure {
    const fn and_podman(self) -> Self {
        Self {
            others: &[Other::Engine(Docker), Other::Engine(Podman)],
            ..self
        }
    }

    const fn against(self, others: &'static [Other]) -> Self {
        Self { others, ..self }
    }

    const fn needs(self, module: &'static str) -> Self {
        Self {
            needs: Some(module),
            ..self
        }
    }

    const fn on_three_hosts(self) -> Self {
        Self {
            ours: &[Pontoon; 3],
            ..self
        }
    }

    /// The engines of h1 and h2.
    const fn mixed(self, ours: &'static Engines) -> Self {
        Self { ours, ..self }
    }
}

const UNDERLAY: &[Other] = &[Other::Ours("the hosts' network", traffic::underlay)];
const INSTALLED: &[Other] = &[Other::Engine(InstalledDocker)];
const HALF: Aim = AtMost(0.5);
const THIRD: Aim = AtMost(1.0 / 3.0);
const FIFTH: Aim = AtMost(0.2);

#[rustfmt::skip] // A table: one line each.
pub const MEASURES: &[Measure] = &[
    // Two hosts, one network.
    measure("overlay throughput, TCP", "Gbit/s", AtLeast(1.2), 9, |w| traffic::overlay(w, &[])),
    measure("overlay throughput, 4 TCP connections", "Gbit/s", AtLeast(1.2), 9, |w| traffic::overlay(w, &["-P", "4"])),
    measure("overlay throughput, packets of 1,500 bytes", "Gbit/s", AtLeast(1.2), 9, traffic::overlay_in_short_packets),
    measure("overlay round trip", "µs", AtMost(0.75), 9, traffic::round_trip),
    measure("overlay, datagrams of 64 bytes", "thousand/s", AtLeast(1.2), 9, traffic::datagrams),
    measure("overlay, CPU time for a gigabyte", "ms", AtMost(1.0), 9, traffic::cpu_time),
    measure("overlay against no tunnel, TCP", "Gbit/s", AtLeast(0.9), 9, |w| traffic::overlay(w, &[])).against(UNDERLAY),
    measure("overlay against no tunnel, packets of 1,500 bytes", "Gbit/s", AtLeast(0.9), 9, traffic::overlay_in_short_packets)
        .against(&[Other::Ours("the hosts' network", traffic::underlay_in_short_packets)]),
    measure("overlay, new connections, 1 client", "1/s", AtLeast(1.2), 5, |w| balance::connections(w, Route::Overlay, 1)),
    measure("overlay, new connections, 100 clients", "1/s", AtLeast(1.2), 5, |w| balance::connections(w, Route::Overlay, 100)),
    measure("overlay, requests, 1 client", "1/s", AtLeast(1.2), 5, |w| balance::requests(w, Route::Overlay, 1)),
    measure("overlay, requests, 100 clients", "1/s", AtLeast(1.2), 5, |w| balance::requests(w, Route::Overlay, 100)),
    measure("published port, new connections", "1/s", AtLeast(1.0), 200, web::connections),
    measure("published port, requests", "1/s", AtLeast(1.05), 200, web::requests),
    measure("published port with a flowtable, requests", "1/s", AtLeast(1.05), 7, web::requests_with_flowtable).needs("nf_flow_table")
        .against(&[Other::Ours("none", web::requests)]),
    measure("encrypted overlay, TCP", "Gbit/s", AtLeast(0.4), 9, encrypted::throughput)
        .against(&[Other::Ours("a plain one", |w| traffic::overlay(w, &[]))]),
    measure("encrypted overlay, round trip", "µs", AtMost(1.5), 9, encrypted::round_trip)
        .against(&[Other::Ours("a plain one", traffic::round_trip)]),
    measure("encrypted overlay, against VPNs, TCP", "Gbit/s", AtLeast(1.0), 5, encrypted::throughput)
        .against(&[Other::Ours("wireguard-go", |w| vpn::wireguard_go(w, vpn::throughput)), Other::Ours("nebula", |w| vpn::nebula(w, vpn::throughput))]),
    measure("encrypted overlay, against the kernel's WireGuard, TCP", "Gbit/s", AtLeast(1.0), 5, encrypted::throughput).needs("wireguard")
        .against(&[Other::Ours("WireGuard", |w| vpn::kernel_wireguard(w, vpn::throughput))]),
    measure("encrypted overlay, against VPNs, UDP", "Gbit/s", AtLeast(1.0), 5, encrypted::datagrams)
        .against(&[Other::Ours("wireguard-go", |w| vpn::wireguard_go(w, vpn::datagrams)), Other::Ours("nebula", |w| vpn::nebula(w, vpn::datagrams))]),
    measure("encrypted overlay, against the kernel's WireGuard, UDP", "Gbit/s", AtLeast(1.0), 5, encrypted::datagrams).needs("wireguard")
        .against(&[Other::Ours("WireGuard", |w| vpn::kernel_wireguard(w, vpn::datagrams))]),
    measure("encrypted overlay, against VPNs, round trip", "µs", AtMost(1.0), 5, encrypted::round_trip)
        .against(&[Other::Ours("wireguard-go", |w| vpn::wireguard_go(w, vpn::round_trip)), Other::Ours("nebula", |w| vpn::nebula(w, vpn::round_trip))]),
    measure("encrypted overlay, against the kernel's WireGuard, round trip", "µs", AtMost(1.0), 5, encrypted::round_trip).needs("wireguard")
        .against(&[Other::Ours("WireGuard", |w| vpn::kernel_wireguard(w, vpn::round_trip))]),
    measure("encrypted requests beside a transfer, p99", "ms", AtMost(1.0), 7, encrypted::beside_transfer)
        .against(&[Other::Ours("wireguard-go", |w| vpn::wireguard_go(w, vpn::beside_transfer))]),
    measure("encrypted overlay, fast path off, TCP", "Gbit/s", AtLeast(0.5), 9, encrypted::throughput).mixed(&[SlowPath; 2])
        .against(&[Other::Ours("a plain one", |w| traffic::overlay(w, &[]))]),
    measure("encrypted overlay, fast path off, round trip", "µs", AtMost(1.5), 9, encrypted::round_trip).mixed(&[SlowPath; 2])
        .against(&[Other::Ours("a plain one", traffic::round_trip)]),
    measure("encrypted overlay, against the kernel's ESP, TCP", "Gbit/s", AtLeast(1.0), 5, encrypted::throughput).needs("esp4")
        .against(&[Other::Engine(KernelEsp), Other::Engine(Docker)]),
    measure("encrypted overlay, against the kernel's ESP, round trip", "µs", AtMost(1.0), 5, encrypted::round_trip).needs("esp4")
        .against(&[Other::Engine(KernelEsp), Other::Engine(Docker)]),
    measure("encrypted overlay with the kernel's ESP, round trip", "µs", AtMost(1.5), 5, encrypted::round_trip).needs("esp4").mixed(&[KernelEsp; 2])
        .against(&[Other::Ours("a plain one", traffic::round_trip)]),
    measure("docker run -d on an overlay, first ping", "ms", THIRD, 11, start::first_ping),
    measure("docker run -d on an overlay over etcd, first ping", "ms", THIRD, 11, start::first_ping).mixed(&[OverEtcd; 2]),
    measure("docker run -d on an overlay of a mesh, first ping", "ms", THIRD, 11, start::first_ping).mixed(&[OverMesh; 2]),
    measure("overlay throughput in a mesh, encrypted, TCP", "Gbit/s", AtLeast(0.5), 5, |w| traffic::overlay(w, &[])).mixed(&[OverMesh; 2]),
    measure("overlay round trip in a mesh, encrypted", "µs", AtMost(1.5), 5, traffic::round_trip).mixed(&[OverMesh; 2]),
    measure("engine with one container, resident", "MiB", FIFTH, 3, memory::resident),
    // A swarm of three hosts. A node is down after three missed heartbeats, so that 4 to 6 s are the floor with a killed node.
    measure("service of 4 replicas, all running", "ms", THIRD, 5, |w| service::create(w, 4)).on_three_hosts(),
    measure("service of 200 replicas, all running", "ms", THIRD, 1, |w| service::create(w, 200)).on_three_hosts(),
    measure("update of 20 replicas, one at a time", "ms", THIRD, 1, |w| service::update(w, 1)).on_three_hosts(),
    measure("update of 20 replicas, 10 at a time", "ms", THIRD, 3, |w| service::update(w, 10)).on_three_hosts(),
    measure("12 replicas all running after a node was killed", "ms", THIRD, 3, failover::node_killed).on_three_hosts(),
    measure("manager with 1,000 services, resident", "MiB", THIRD, 1, memory::thousand_services).on_three_hosts(),
    // Three managers.
    measure("no changes after the leader was killed", "ms", THIRD, 3, failover::leader_killed).on_three_hosts(),
    measure("no changes after the leader was stopped", "ms", THIRD, 3, failover::leader_stopped).on_three_hosts(),
    // Everyday commands.
    measure("docker run --rm busybox true", "ms", HALF, 11, commands::run_and_remove),
    measure("docker rm -f of a running container", "ms", AtMost(1.0), 11, commands::remove_running),
    measure("docker pull of 1 GB in 25 layers", "ms", AtMost(0.4), 3, pull::big),
    measure("docker ps with 200 containers", "ms", AtMost(1.0), 1, |w| Ok(figures(w)?.ps)),
    measure("list of 200 containers", "requests/s", AtLeast(1.0), 1, |w| Ok(figures(w)?.lists)),
    measure("inspect beside 200 containers", "requests/s", AtLeast(1.0), 1, |w| Ok(figures(w)?.inspects)),
    measure("engine start with 200 running containers", "ms", AtMost(1.0), 1, |w| Ok(figures(w)?.start)),
    measure("engine without containers, resident", "MiB", FIFTH, 1, |w| Ok(figures(w)?.memory_with[0])),
    measure("engine with 1 container, outside a swarm", "MiB", FIFTH, 1, |w| Ok(figures(w)?.memory_with[1])),
    measure("engine with 50 containers, resident", "MiB", FIFTH, 1, |w| Ok(figures(w)?.memory_with[2])),
    measure("engine with 200 containers, resident", "MiB", FIFTH, 1, |w| Ok(figures(w)?.memory_with[3])),
    // Names.
    measure("resolver, own names", "queries/s", AtLeast(2.0), 5, |w| Ok(dns::own(w)?.rate)).and_podman(),
    measure("resolver, own names, p99", "µs", AtMost(0.5), 5, |w| Ok(dns::own(w)?.p99)).and_podman(),
    measure("resolver, the world's names", "queries/s", AtLeast(2.0), 5, |w| Ok(dns::foreign(w)?.rate)).and_podman(),
    measure("resolver, the world's names, p99", "µs", AtMost(0.5), 5, |w| Ok(dns::foreign(w)?.p99)).and_podman(),
    // 64 queries wait at once. Their p99 is 0.9 ms without a policy, which may add up to 1 ms.
    measure("lookup under a name policy, p99", "µs", AtMost(2.0), 5, |w| Ok(dns::under_policy(w)?.p99))
        .against(&[Other::Ours("without a policy", |w| Ok(dns::foreign(w)?.p99))]),
    // One host.
    measure("bridge throughput, TCP", "Gbit/s", AtLeast(1.0), 9, traffic::bridge).and_podman(),
    measure("throughput to a published port, TCP", "Gbit/s", AtLeast(1.0), 9, traffic::published).and_podman(),
    measure("network's part of a start", "ms", FIFTH, 5, bridge::part_of_start),
    measure("connect to a bridge, p50", "ms", FIFTH, 3, |w| bridge::alone(w, 25, 50)).and_podman(),
    measure("connect to a bridge, p99", "ms", FIFTH, 3, |w| bridge::alone(w, 100, 99)),
    measure("100 connect to a bridge at once, p50", "ms", FIFTH, 2, |w| crowd::at_once(w, 50)),
    measure("100 connect to a bridge at once, p99", "ms", FIFTH, 2, |w| crowd::at_once(w, 99)),
    measure("connect beside 1,000 endpoints, p50", "ms", FIFTH, 3, |w| crowd::beside(w, 50)),
    measure("connect beside 1,000 endpoints, p99", "ms", FIFTH, 3, |w| crowd::beside(w, 99)),
    measure("start with 1,000 published ports", "ms", FIFTH, 1, publish::start),
    measure("1,000 published ports, private memory", "MiB", FIFTH, 1, publish::memory),
    // Services, compared with direct connections and with Docker's services.
    measure("to a service's address, TCP", "Gbit/s", AtLeast(0.97), 9, |w| balance::throughput(w, Route::Service))
        .against(&[Other::Ours("its task", |w| balance::throughput(w, Route::Task))]),
    measure("to a service's address, round trip", "µs", AtMost(1.03), 9, |w| balance::round_trip(w, Route::Service))
        .against(&[Other::Ours("its task", |w| balance::round_trip(w, Route::Task))]),
    measure("to a port of the routing mesh, TCP", "Gbit/s", AtLeast(0.9), 9, |w| balance::throughput(w, Route::Ingress))
        .against(&[Other::Ours("container", |w| balance::throughput(w, Route::Published))]),
    measure("to a port of the routing mesh, round trip", "µs", AtMost(1.1), 9, |w| balance::round_trip(w, Route::Ingress))
        .against(&[Other::Ours("container", |w| balance::round_trip(w, Route::Published))]),
    measure("to a port of the routing mesh, task on another node, TCP", "Gbit/s", AtLeast(0.8), 9, |w| balance::throughput(w, Route::IngressElsewhere))
        .against(&[Other::Ours("container", |w| balance::throughput(w, Route::Published))]),
    measure("a service's address, against IPVS, TCP", "Gbit/s", AtLeast(1.0), 5, |w| balance::throughput(w, Route::Service)).needs("ip_vs"),
    measure("a service's address, against IPVS, round trip", "µs", AtMost(1.0), 5, |w| balance::round_trip(w, Route::Service)).needs("ip_vs"),
    measure("a service's address, against IPVS, new connections, 1 client", "1/s", AtLeast(1.2), 5, |w| balance::connections(w, Route::Service, 1)).needs("ip_vs"),
    measure("a service's address, against IPVS, new connections, 100 clients", "1/s", AtLeast(1.2), 5, |w| balance::connections(w, Route::Service, 100)).needs("ip_vs"),
    measure("a service's address, against IPVS, requests, 1 client", "1/s", AtLeast(1.2), 5, |w| balance::requests(w, Route::Service, 1)).needs("ip_vs"),
    measure("a service's address, against IPVS, requests, 100 clients", "1/s", AtLeast(1.2), 5, |w| balance::requests(w, Route::Service, 100)).needs("ip_vs"),
    measure("a port of the routing mesh, against IPVS, TCP", "Gbit/s", AtLeast(1.0), 5, |w| balance::throughput(w, Route::Ingress)).needs("ip_vs"),
    measure("a port of the routing mesh, against IPVS, task on another node, TCP", "Gbit/s", AtLeast(1.1), 5, |w| balance::throughput(w, Route::IngressElsewhere)).needs("ip_vs"),
    measure("a port of the routing mesh, against IPVS, round trip", "µs", AtMost(1.0), 5, |w| balance::round_trip(w, Route::Ingress)).needs("ip_vs"),
    measure("a port of the routing mesh, against IPVS, new connections, 1 client", "1/s", AtLeast(1.2), 5, |w| balance::connections(w, Route::Ingress, 1)).needs("ip_vs"),
    measure("a port of the routing mesh, against IPVS, new connections, 100 clients", "1/s", AtLeast(1.2), 5, |w| balance::connections(w, Route::Ingress, 100)).needs("ip_vs"),
    measure("a port of the routing mesh, against IPVS, requests, 1 client", "1/s", AtLeast(1.2), 5, |w| balance::requests(w, Route::Ingress, 1)).needs("ip_vs"),
    measure("a port of the routing mesh, against IPVS, requests, 100 clients", "1/s", AtLeast(1.2), 5, |w| balance::requests(w, Route::Ingress, 100)).needs("ip_vs"),
    measure("a service's address, one of 100, against IPVS, TCP", "Gbit/s", AtLeast(1.0), 5, |w| balance::among_many(w, |w| balance::throughput(w, Route::Service))).needs("ip_vs"),
    measure("a service's address, one of 100, against IPVS, round trip", "µs", AtMost(1.0), 5, |w| balance::among_many(w, |w| balance::round_trip(w, Route::Service))).needs("ip_vs"),
    measure("a service's address, one of 100, against IPVS, new connections", "1/s", AtLeast(1.0), 5, |w| balance::among_many(w, |w| balance::connections(w, Route::Service, 4))).needs("ip_vs"),
    measure("a port of the routing mesh, one of 100, against IPVS, TCP", "Gbit/s", AtLeast(1.0), 5, |w| balance::among_many(w, |w| balance::throughput(w, Route::Ingress))).needs("ip_vs"),
    measure("a port of the routing mesh, one of 100, against IPVS, round trip", "µs", AtMost(1.0), 5, |w| balance::among_many(w, |w| balance::round_trip(w, Route::Ingress))).needs("ip_vs"),
    measure("a port of the routing mesh, one of 100, against IPVS, new connections", "1/s", AtLeast(1.0), 5, |w| balance::among_many(w, |w| balance::connections(w, Route::Ingress, 4))).needs("ip_vs"),
    // Under systemd. Docker keeps runc.
    measure("installed: docker run -d --network none", "ms", AtMost(0.55), 60, commands::run_without_network).mixed(&[Installed; 3]).against(INSTALLED),
    measure("installed: docker run -d on an overlay", "ms", AtMost(0.25), 40, start::returns).mixed(&[Installed; 3]).against(INSTALLED),
    measure("installed: docker exec", "ms", AtMost(0.7), 100, commands::exec).mixed(&[Installed; 3]).against(INSTALLED),
    measure("installed: service of 20 replicas", "ms", AtMost(0.33), 5, |w| service::create(w, 20)).mixed(&[Installed; 3]).against(INSTALLED),
    measure("with crun: docker run -d --network none", "ms", AtMost(0.45), 60, commands::run_without_network).mixed(&[InstalledWithCrun; 3]).against(INSTALLED),
    measure("with crun: docker run -d on an overlay", "ms", FIFTH, 40, start::returns).mixed(&[InstalledWithCrun; 3]).against(INSTALLED),
    measure("with crun: docker exec", "ms", AtMost(0.6), 100, commands::exec).mixed(&[InstalledWithCrun; 3]).against(INSTALLED),
    measure("with crun: service of 20 replicas", "ms", AtMost(0.25), 5, |w| service::create(w, 20)).mixed(&[InstalledWithCrun; 3]).against(INSTALLED),
    // flannel's backends, compared with the hosts' own network.
    measure("flannel vxlan, TCP", "Gbit/s", AtLeast(0.5), 5, |w| flannel::backend(w, "vxlan")).against(UNDERLAY),
    measure("flannel udp, TCP", "Gbit/s", AtLeast(0.2), 5, |w| flannel::backend(w, "udp")).against(UNDERLAY),
    measure("flannel host-gw, TCP", "Gbit/s", AtLeast(0.97), 5, |w| flannel::backend(w, "host-gw")).against(UNDERLAY),
    // Mixed swarms.
    measure("service on Pontoon, first ping from Docker", "ms", AtMost(1.0), 7, mixed::first_ping).mixed(&[Pontoon, Docker]),
    measure("service on Docker, first ping from Pontoon", "ms", AtMost(1.0), 7, mixed::first_ping).mixed(&[Docker, Pontoon]),
    measure("row of a Pontoon node on a Docker node", "ms", AtMost(1.0), 7, mixed::row).mixed(&[Pontoon, Docker]),
    measure("row of a Docker node on a Pontoon node", "ms", AtMost(1.0), 7, mixed::row).mixed(&[Docker, Pontoon]),
    // Last: a policy also puts policy filters on the other containers of `docker_gwbridge`.
    measure("1,000 rules and flows, TCP", "Gbit/s", AtLeast(0.95), 9, |w| balance::throughput(w, Route::Filtered))
        .against(&[Other::Ours("no policy", |w| balance::throughput(w, Route::Overlay))]),
    measure("1,000 rules and flows, new connections", "1/s", AtLeast(0.9), 9, |w| balance::connections(w, Route::Filtered, 1))
        .against(&[Other::Ours("no policy", |w| balance::connections(w, Route::Overlay, 1))]),
    // This leaves h1 with a firewall.
    measure("behind a firewall, new connections", "1/s", AtLeast(1.0), 200, web::connections_behind_firewall),
];
