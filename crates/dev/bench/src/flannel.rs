//! Throughput between two hosts through each of flannel's backends, with `pontoon subnet` on both.

use anyhow::Result;

use crate::process::Running;
use crate::sharing;
use crate::traffic::between;
use crate::world::World;

/// Through the backend, from and to addresses of the leased subnets.
pub fn backend(world: &World, name: &str) -> Result<f64> {
    let url = format!("http://{}:2379", world.h1.addr);
    let data = world.h1.dir().join("etcd");
    let mut etcd = world.h1.command("etcd");
    etcd.arg("--data-dir").arg(&data);
    etcd.args([
        "--listen-client-urls",
        &url,
        "--advertise-client-urls",
        &url,
    ]);
    let _etcd = Running::start(&mut etcd)?;
    let config = format!(r#"{{"Network": "10.5.0.0/16", "Backend": {{"Type": "{name}"}}}}"#);
    let put = [
        "etcdctl",
        "--endpoints",
        &url,
        "put",
        "/coreos.com/network/config",
        &config,
    ];
    sharing::wait(20, "flannel's network works", || {
        Ok(world
            .h1
            .exec(&[&["env", "ETCDCTL_API=3"], &put[..]].concat())?
            .status
            == 0)
    })?;

    let hosts = [&world.h1, &world.h2];
    let mut agents = Vec::new();
    let mut subnets = Vec::new();
    for host in hosts {
        let file = host.dir().join("flannel/subnet.env");
        let _ = std::fs::remove_file(&file);
        let mut agent = host.command(&world.binary.to_string_lossy());
        agent
            .args(["subnet", "--etcd-endpoints", &url, "--subnet-file"])
            .arg(&file);
        agents.push(Running::start(&mut agent)?);
        sharing::wait(20, "flannel's network works", || Ok(file.exists()))?;
        let text = std::fs::read_to_string(&file)?;
        let subnet = text
            .lines()
            .find_map(|line| line.strip_prefix("FLANNEL_SUBNET="));
        let address = subnet
            .and_then(|subnet| subnet.split('/').next())
            .unwrap_or_default()
            .to_owned();
        host.exec(&["ip", "addr", "add", &address, "dev", "lo"])?
            .ok()?;
        subnets.push(address);
    }
    sharing::wait(20, "flannel's network works", || {
        Ok(world
            .h1
            .exec(&["ping", "-c1", "-W1", "-I", &subnets[0], &subnets[1]])?
            .status
            == 0)
    })?;
    let figure = between(&world.h1, &world.h2, &subnets[1]);
    drop(agents);
    for (host, address) in hosts.into_iter().zip(subnets) {
        host.exec(&["ip", "addr", "del", &format!("{address}/32"), "dev", "lo"])?
            .ok()?;
        for device in ["flannel.1", "flannel0"] {
            host.exec(&["ip", "link", "del", device])?;
        }
        host.exec(&["ip", "route", "flush", "root", "10.5.0.0/16"])?
            .ok()?;
    }
    drop(_etcd);
    std::fs::remove_dir_all(data)?;
    figure
}
