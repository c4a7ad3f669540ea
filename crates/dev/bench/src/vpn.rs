//! Rates and round trips between two hosts through other encrypted tunnels.
//!
//! Unlike those of an encrypted network, their packets pass no container and no VXLAN.

use anyhow::Result;
use lab::Host;
use serde_json::json;

use crate::process::{Running, shell};
use crate::world::{Take, World};
use crate::{queueing, sharing, traffic};

/// Of h1 and h2, inside the tunnel.
const ADDRESSES: [&str; 2] = ["10.211.0.1", "10.211.0.2"];
const PORT: u16 = 4242;

/// All hosts share the directory of the control sockets, which are named after the devices.
pub fn device(host: &Host) -> String {
    format!("wg{}{}", std::process::id(), host.name)
}

pub fn wireguard_go(world: &World, take: Take) -> Result<f64> {
    with_wireguard_go([&world.h1, &world.h2], || take(world))
}

pub fn with_wireguard_go(hosts: [&Host; 2], take: impl Fn() -> Result<f64>) -> Result<f64> {
    let start =
        |host: &Host| Running::start(host.command("wireguard-go").args(["-f", &device(host)]));
    let running = [start(hosts[0])?, start(hosts[1])?];
    let figure = through_wireguard(hosts, take);
    drop(running);
    for host in hosts {
        shell(
            host,
            &format!("rm -f /var/run/wireguard/{}.sock", device(host)),
        )?;
    }
    figure
}

pub fn kernel_wireguard(world: &World, take: Take) -> Result<f64> {
    let hosts = [&world.h1, &world.h2];
    for host in hosts {
        shell(
            host,
            &format!("ip link add {} type wireguard", device(host)),
        )?;
    }
    let figure = through_wireguard(hosts, || take(world));
    for host in hosts {
        shell(host, &format!("ip link delete {}", device(host)))?;
    }
    figure
}

fn through_wireguard(hosts: [&Host; 2], take: impl Fn() -> Result<f64>) -> Result<f64> {
    let key = |host: &Host| host.dir().join("wireguard.key").display().to_string();
    let mut public = Vec::new();
    for host in hosts {
        public.push(shell(
            host,
            &format!("umask 077; wg genkey | tee {} | wg pubkey", key(host)),
        )?);
    }
    for (own, other) in [(0, 1), (1, 0)] {
        let (host, device) = (hosts[own], device(hosts[own]));
        let set = format!(
            "wg set {device} listen-port {PORT} private-key {} peer {} allowed-ips 0.0.0.0/0 endpoint {}:{PORT}",
            key(host),
            public[other].trim(),
            hosts[other].addr
        );
        sharing::wait(10, "WireGuard has its device", || {
            Ok(shell(host, &set).is_ok())
        })?;
        shell(
            host,
            &format!(
                "ip address add {}/24 dev {device} && ip link set {device} up",
                ADDRESSES[own]
            ),
        )?;
    }
    once_connected(hosts[0], take)
}

pub fn nebula(world: &World, take: Take) -> Result<f64> {
    let dir = world.h1.dir().join("nebula");
    let certify = |args: &str| {
        shell(
            &world.h1,
            &format!(
                "mkdir -p {0} && cd {0} && nebula-cert {args}",
                dir.display()
            ),
        )
    };
    certify("ca -name bench")?;
    let (hosts, mut running) = ([&world.h1, &world.h2], Vec::new());
    for (own, other) in [(0, 1), (1, 0)] {
        let name = &hosts[own].name;
        certify(&format!("sign -name {name} -ip {}/24", ADDRESSES[own]))?;
        let all = json!([{"port": "any", "proto": "any", "host": "any"}]);
        let config = json!({
            "pki": {"ca": "ca.crt", "cert": format!("{name}.crt"), "key": format!("{name}.key")},
            "static_host_map": {ADDRESSES[other]: [format!("{}:{PORT}", hosts[other].addr)]},
            "listen": {"host": "0.0.0.0", "port": PORT},
            "firewall": {"inbound": all, "outbound": all},
        });
        let file = dir.join(format!("{name}.yml"));
        std::fs::write(&file, config.to_string())?;
        running.push(Running::start(
            hosts[own]
                .command("nebula")
                .current_dir(&dir)
                .arg("-config")
                .arg(file),
        )?);
    }
    let figure = once_connected(&world.h1, || take(world));
    std::fs::remove_dir_all(&dir)?;
    figure
}

fn once_connected(first: &Host, take: impl Fn() -> Result<f64>) -> Result<f64> {
    sharing::wait(20, "the tunnel works", || {
        Ok(first.exec(&["ping", "-c1", "-W1", ADDRESSES[1]])?.status == 0)
    })?;
    take()
}

pub fn throughput(world: &World) -> Result<f64> {
    traffic::between(&world.h1, &world.h2, ADDRESSES[1])
}

pub fn datagrams(world: &World) -> Result<f64> {
    let options = [&["-c", ADDRESSES[1]], traffic::LONG_DATAGRAMS].concat();
    let client = || Ok(world.h1.command("env"));
    traffic::iperf(world.h2.command("env"), &client, &options)
}

pub fn round_trip(world: &World) -> Result<f64> {
    traffic::ping(world.h1.command("env"), ADDRESSES[1])
}

pub fn beside_transfer(world: &World) -> Result<f64> {
    queueing::p99([world.h1.netns(), world.h2.netns()], ADDRESSES[1], || {
        throughput(world)
    })
}
