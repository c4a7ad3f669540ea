//! Looks at a real host from outside: its daemon's costs, its kernel, and the names in one of its containers.

use std::collections::BTreeMap;
use std::net::UdpSocket;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, bail, ensure};
use lab::Host;

use super::endpoint::{Endpoint, node_address};
use crate::dns::question;

const PATIENCE: Duration = Duration::from_secs(180);

fn proc_file(host: &Host, name: &str) -> Result<String> {
    let pid = host
        .daemon_pid()
        .with_context(|| format!("the daemon of {} has ended", host.name))?;
    Ok(std::fs::read_to_string(format!("/proc/{pid}/{name}"))?)
}

fn number(text: Option<&str>) -> Result<f64> {
    Ok(text.context("a number is missing in /proc")?.parse()?)
}

fn mebibytes(status: &str, field: &str) -> Result<f64> {
    let line = status.lines().find_map(|line| line.strip_prefix(field));
    Ok(number(line.and_then(|line| line.split_whitespace().next()))? / 1024.0)
}

/// Describes the resident memory of the daemon, and of the process that answers its containers' queries.
pub fn memory(host: &Host) -> Result<String> {
    let status = proc_file(host, "status")?;
    let (now, most) = (mebibytes(&status, "VmRSS:")?, mebibytes(&status, "VmHWM:")?);
    let netns = |pid: &Path| std::fs::read_link(pid.join("ns/net")).ok();
    let own = netns(format!("/proc/{}", host.daemon_pid().unwrap_or_default()).as_ref());
    let all = std::fs::read_dir("/proc")?
        .flatten()
        .map(|entry| entry.path());
    let resolver = all.filter(|pid| netns(pid) == own).find_map(|pid| {
        let status = std::fs::read_to_string(pid.join("status")).ok()?;
        mebibytes(&status, "VmRSS:")
            .ok()
            .filter(|_| status.starts_with("Name:\tpontoon-dns\n"))
    });
    let resolver = resolver.map_or_else(String::new, |size| format!(", resolvers {size:.0} MiB"));
    Ok(format!("{now:.0} MiB (at most {most:.0}){resolver}"))
}

/// What a daemon costs each second.
pub struct Costs {
    /// Milliseconds.
    pub cpu: f64,
    /// Bytes on the link, with all headers.
    pub sent: f64,
    pub received: f64,
}

impl std::fmt::Display for Costs {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(
            f,
            "{:.1} ms of CPU time, {:.0} bytes sent and {:.0} received each second",
            self.cpu, self.sent, self.received
        )
    }
}

/// Returns the milliseconds of CPU time that a host's daemon has used.
pub fn cpu_time(host: &Host) -> Result<f64> {
    let stat = proc_file(host, "stat")?;
    let fields = stat.rsplit(')').next().unwrap_or_default();
    let ticks = |at| number(fields.split_whitespace().nth(at));
    // A tick has 10 ms.
    Ok((ticks(11)? + ticks(12)?) * 10.0)
}

/// Waits, and measures the daemons meanwhile.
pub fn idle(hosts: &[&Host], time: Duration) -> Result<Vec<Costs>> {
    let counters = |host: &&Host| {
        let links = proc_file(host, "net/dev")?;
        let link = links
            .lines()
            .find_map(|line| line.trim_start().strip_prefix("eth0:"));
        Ok((
            cpu_time(host)?,
            number(link.and_then(|link| link.split_whitespace().nth(8)))?,
            number(link.and_then(|link| link.split_whitespace().next()))?,
        ))
    };
    let before: Vec<_> = hosts.iter().map(counters).collect::<Result<_>>()?;
    std::thread::sleep(time);
    let describe = |(host, (cpu, sent, received)): (&&Host, (f64, f64, f64))| {
        let (now, seconds) = (counters(host)?, time.as_secs_f64());
        Ok(Costs {
            cpu: (now.0 - cpu) / seconds,
            sent: (now.1 - sent) / seconds,
            received: (now.2 - received) / seconds,
        })
    };
    hosts.iter().zip(before).map(describe).collect()
}

/// A container on the overlay network of a real host.
pub struct Observer {
    pub host: Host,
    resolver: UdpSocket,
    /// The network's namespace.
    netns: PathBuf,
}

impl Observer {
    pub fn start(host: &Host, network: &str) -> Result<Self> {
        host.docker_ok(&format!(
            "run -d --name observer --network {network} busybox sleep 36000"
        ))?;
        let sandbox = host.docker_ok("inspect -f {{.NetworkSettings.SandboxKey}} observer")?;
        let resolver =
            netstate::run_in_netns(sandbox.as_ref(), || UdpSocket::bind("127.0.0.1:0"))??;
        resolver.connect("127.0.0.11:53")?;
        resolver.set_read_timeout(Some(Duration::from_millis(200)))?;
        // Both engines name it after the first ten characters of the id.
        let names = std::fs::read_dir(host.dir().join("exec/netns"))?.flatten();
        let mut names = names.filter(|file| {
            file.file_name()
                .to_string_lossy()
                .ends_with(&format!("-{}", &network[..10]))
        });
        let netns = names.next().context("no namespace of the network")?.path();
        Ok(Self {
            host: host.clone(),
            resolver,
            netns,
        })
    }

    fn resolves(&self, endpoint: &Endpoint) -> Result<bool> {
        let query = question(rand::random(), &endpoint.name());
        self.resolver.send(&query)?;
        let mut answer = [0; 512];
        while let Ok(length) = self.resolver.recv(&mut answer) {
            if answer[..2] == query[..2] {
                return Ok(answer[..length].ends_with(&endpoint.address.octets()));
            }
        }
        Ok(false)
    }

    fn batch(&self, program: &str, commands: &str) -> Result<String> {
        let netns = format!("--net={}", self.netns.display());
        let argv = ["nsenter", &netns, program, "-force", "-batch", "-"];
        Ok(self.host.exec_with(&argv, commands.as_bytes())?.stdout)
    }

    /// Fails with the first difference. With `all`, there must be no other entries for played nodes.
    pub fn compare(&self, endpoints: &[Endpoint], all: bool) -> Result<()> {
        for endpoint in endpoints {
            ensure!(
                self.resolves(endpoint)?,
                "no answer for {}",
                endpoint.name()
            );
        }
        let commands = |dump: &str, get: fn(&Endpoint) -> String| match all {
            true => format!("{dump}\n"),
            false => endpoints.iter().map(get).collect(),
        };
        let pairs = |text: String, before: &str| -> BTreeMap<String, String> {
            let pair = |line: &str| {
                let mut words = line.split_whitespace();
                Some((
                    words.next()?.to_owned(),
                    words.skip_while(|word| *word != before).nth(1)?.to_owned(),
                ))
            };
            text.lines().filter_map(pair).collect()
        };
        let forwarding = commands("fdb show dev vxlan0", |e| {
            format!("fdb get {} dev vxlan0 self\n", e.mac())
        });
        let mut hosts = pairs(self.batch("bridge", &forwarding)?, "dst");
        let neighbours = commands("neigh show dev vxlan0", |e| {
            format!("neigh get {} dev vxlan0\n", e.address)
        });
        let macs = pairs(self.batch("ip", &neighbours)?, "lladdr");
        for endpoint in endpoints {
            let (address, mac, host) = (
                endpoint.address,
                endpoint.mac(),
                node_address(endpoint.node).ip(),
            );
            ensure!(
                macs.get(&address.to_string()) == Some(&mac),
                "no neighbour entry for {address}"
            );
            let found = hosts.remove(&mac);
            ensure!(
                found == Some(host.to_string()),
                "{address} leads to {found:?}, not to {host}"
            );
        }
        let is_played = |host: &String| host.starts_with("198.19.");
        match hosts.iter().find(|(_, host)| is_played(host)) {
            Some((mac, host)) => bail!("a forwarding entry for {mac} is left, to {host}"),
            None => Ok(()),
        }
    }

    /// Waits until kernel and resolver have these endpoints, and returns the time since `began`.
    pub fn wait_for(&self, endpoints: &[Endpoint], began: Instant) -> Result<Duration> {
        loop {
            match self.compare(endpoints, false) {
                Ok(()) => return Ok(began.elapsed()),
                Err(error) if began.elapsed() > PATIENCE => {
                    return Err(error.context(self.host.name.clone()));
                }
                Err(error) => {
                    show_delay(began, &error);
                    let pause = began.elapsed() / 20;
                    std::thread::sleep(
                        pause.clamp(Duration::from_millis(5), Duration::from_millis(100)),
                    );
                }
            }
        }
    }

    /// The same for all endpoints. Looking at them takes seconds, so the time is that when a sample was right, after which all were.
    pub fn wait_for_all(&self, endpoints: &[Endpoint], began: Instant) -> Result<Duration> {
        let sample: Vec<Endpoint> = endpoints
            .iter()
            .step_by(endpoints.len().div_ceil(2000).max(1))
            .cloned()
            .collect();
        loop {
            let took = self.wait_for(&sample, began)?;
            match self.compare(endpoints, true) {
                Ok(()) => return Ok(took),
                Err(error) if began.elapsed() > PATIENCE => {
                    return Err(error.context(self.host.name.clone()));
                }
                Err(error) => show_delay(began, &error),
            }
        }
    }
}

fn show_delay(began: Instant, difference: &anyhow::Error) {
    if began.elapsed() > Duration::from_secs(2) {
        eprint!("after {:.0?}: {difference}\x1b[K\r", began.elapsed());
    }
}
