//! `docker stats`: a container's use of CPUs, memory, disks and networks, mostly from its cgroup.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use engine_types::{Error, Result, Time};
use futures_util::stream::{self, BoxStream, StreamExt as _};
use serde_json::{Value, json};

use crate::engine::{Engine, Inner};
use crate::model::record::NetworkMode;
use crate::runtime::cgroup;
use crate::state::container::Container;

const INTERVAL: Duration = Duration::from_secs(1);
/// The interval for a single sample, for which the client waits. It is a multiple of the usual period of CPU limits.
const SHORT_INTERVAL: Duration = Duration::from_millis(200);
/// Length of a tick of `USER_HZ`, the kernel's unit of CPU time.
const NANOS_PER_TICK: u64 = 1_000_000_000 / 100;

impl Engine {
    /// With `follow`, returns a sample every second while the container exists. Otherwise returns a single sample: after a
    /// moment, so that it includes the previous one for comparison, or without that immediately (`at_once`).
    pub fn stats(
        &self,
        id: &str,
        follow: bool,
        at_once: bool,
    ) -> Result<BoxStream<'static, Value>> {
        if follow && at_once {
            return Err(Error::invalid("cannot have stream=true and one-shot=true"));
        }
        let inner = self.inner.clone();
        let container = inner.containers.find(id)?;
        let runs = container.process().is_some();
        let samples = stream::unfold(None::<Value>, move |before| {
            let (inner, container) = (inner.clone(), container.clone());
            async move {
                if before.is_some() {
                    tokio::time::sleep(if follow { INTERVAL } else { SHORT_INTERVAL }).await;
                }
                inner.containers.find(&container.id).ok()?;
                let mut now = sample(&inner, &container);
                let before = before.unwrap_or_else(nothing);
                now["precpu_stats"] = before["cpu_stats"].clone();
                now["preread"] = before["read"].clone();
                Some((now.clone(), Some(now)))
            }
        });
        Ok(match follow {
            true => samples.boxed(),
            false => samples.skip(usize::from(runs && !at_once)).take(1).boxed(),
        })
    }
}

/// The sample of a container that is not running. Clients expect every field.
fn nothing() -> Value {
    json!({
        "read": Time::default(),
        "cpu_stats": {
            "cpu_usage": {"total_usage": 0, "usage_in_kernelmode": 0, "usage_in_usermode": 0},
            "throttling_data": {"periods": 0, "throttled_periods": 0, "throttled_time": 0},
        },
        "memory_stats": {},
        "pids_stats": {},
        "blkio_stats": disk_tables(&Value::Null),
        "num_procs": 0,
        "storage_stats": {},
    })
}

/// `blkio_stats` with all its tables.
fn disk_tables(rows: &Value) -> Value {
    let names = [
        "io_service_bytes_recursive",
        "io_serviced_recursive",
        "io_queue_recursive",
        "io_service_time_recursive",
        "io_wait_time_recursive",
        "io_merged_recursive",
        "io_time_recursive",
        "sectors_recursive",
    ];
    names.into_iter().map(|name| (name, rows.clone())).collect()
}

fn sample(inner: &Inner, container: &Arc<Container>) -> Value {
    let (name, host, on_host_network) = container.with(|record| {
        let name = format!("/{}", record.name);
        (
            name,
            record.host_config.clone(),
            record.network_mode() == NetworkMode::Host,
        )
    });
    let mut sample = nothing();
    sample["id"] = json!(container.id);
    sample["os_type"] = json!("linux");
    sample["name"] = json!(name);
    let Some(process) = container.process() else {
        return sample;
    };
    let group = cgroup::path(&host, &inner.config.cgroup_parent, &container.id);
    let group = Group(group);
    let (mut cpu, memory, pids, disks) = match cgroup::is_v2() {
        true => group.of_v2(),
        false => group.of_v1(),
    };
    let (system, processors) = host_time(&read(Path::new("/proc/stat")));
    cpu["system_cpu_usage"] = json!(system);
    cpu["online_cpus"] = json!(processors);
    sample["read"] = json!(Time::now());
    sample["cpu_stats"] = cpu;
    sample["memory_stats"] = memory;
    sample["pids_stats"] = pids;
    sample["blkio_stats"] = disk_tables(&json!([]));
    for (table, rows) in disks {
        sample["blkio_stats"][table] = json!(rows);
    }
    if !on_host_network {
        let links = read(Path::new(&format!("/proc/{}/net/dev", process.pid)));
        let links = networks(&links);
        if !links.is_empty() {
            sample["networks"] = json!(links);
        }
    }
    sample
}

/// Path of a container's cgroup below the root of each hierarchy.
struct Group(String);

/// `cpu_stats`, `memory_stats`, `pids_stats` and the tables of `blkio_stats` that the kernel fills.
type Parts = (Value, Value, Value, [(&'static str, Vec<Value>); 2]);

impl Group {
    fn dir(&self, controller: &str) -> PathBuf {
        Path::new("/sys/fs/cgroup")
            .join(controller)
            .join(self.0.trim_matches('/'))
    }

    fn of_v1(&self) -> Parts {
        let (cpuacct, memory) = (self.dir("cpuacct"), self.dir("memory"));
        let times = table(&read(&cpuacct.join("cpuacct.stat")));
        let throttled = table(&read(&self.dir("cpu").join("cpu.stat")));
        let per_processor = read(&cpuacct.join("cpuacct.usage_percpu"));
        let per_processor: Vec<u64> = per_processor
            .split_whitespace()
            .flat_map(str::parse)
            .collect();
        let cpu = json!({
            "cpu_usage": {
                "total_usage": number(&cpuacct.join("cpuacct.usage")),
                "percpu_usage": per_processor,
                "usage_in_kernelmode": get(&times, "system") * NANOS_PER_TICK,
                "usage_in_usermode": get(&times, "user") * NANOS_PER_TICK,
            },
            "throttling_data": {
                "periods": get(&throttled, "nr_periods"),
                "throttled_periods": get(&throttled, "nr_throttled"),
                "throttled_time": get(&throttled, "throttled_time"),
            },
        });
        let usage = json!({
            "usage": number(&memory.join("memory.usage_in_bytes")),
            "max_usage": number(&memory.join("memory.max_usage_in_bytes")),
            "failcnt": number(&memory.join("memory.failcnt")),
            "limit": number(&memory.join("memory.limit_in_bytes")).min(host_memory()),
            "stats": table(&read(&memory.join("memory.stat"))),
        });
        let disks = ["io_service_bytes_recursive", "io_serviced_recursive"].map(|table| {
            let rows = read(&self.dir("blkio").join(format!("blkio.throttle.{table}")));
            let rows = rows.lines().filter_map(|line| {
                let mut words = line.split(' ');
                let (device, operation) = (words.next()?, words.next()?);
                transferred(device, operation, words.next()?)
            });
            (table, rows.collect())
        });
        (cpu, usage, processes(&self.dir("pids")), disks)
    }

    fn of_v2(&self) -> Parts {
        let dir = self.dir("");
        let times = table(&read(&dir.join("cpu.stat")));
        let nanos = |key| get(&times, key) * 1000;
        let cpu = json!({
            "cpu_usage": {
                "total_usage": nanos("usage_usec"),
                "usage_in_kernelmode": nanos("system_usec"),
                "usage_in_usermode": nanos("user_usec"),
            },
            "throttling_data": {
                "periods": get(&times, "nr_periods"),
                "throttled_periods": get(&times, "nr_throttled"),
                "throttled_time": nanos("throttled_usec"),
            },
        });
        let memory = json!({
            "usage": number(&dir.join("memory.current")),
            "failcnt": get(&table(&read(&dir.join("memory.events"))), "oom"),
            "limit": number(&dir.join("memory.max")).min(host_memory()),
            "stats": table(&read(&dir.join("memory.stat"))),
        });
        let devices = read(&dir.join("io.stat"));
        let disks = [
            ("io_service_bytes_recursive", ["rbytes=", "wbytes="]),
            ("io_serviced_recursive", ["rios=", "wios="]),
        ];
        let disks = disks.map(|(table, keys)| {
            let rows = devices.lines().flat_map(|line| {
                let (device, counters) = line.split_once(' ').unwrap_or((line, ""));
                let row = move |(key, operation)| {
                    let value = counters.split(' ').find_map(|c| c.strip_prefix(key))?;
                    transferred(device, operation, value)
                };
                keys.into_iter().zip(["read", "write"]).filter_map(row)
            });
            (table, rows.collect())
        });
        (cpu, memory, processes(&dir), disks)
    }
}

fn processes(dir: &Path) -> Value {
    let limit = read(&dir.join("pids.max"));
    // Docker shows 0 when there is no limit.
    json!({"current": number(&dir.join("pids.current")), "limit": limit.trim().parse().unwrap_or(0_u64)})
}

fn transferred(device: &str, operation: &str, count: &str) -> Option<Value> {
    let (major, minor) = device.split_once(':')?;
    let number = |text: &str| text.trim().parse::<u64>().ok();
    Some(
        json!({"major": number(major)?, "minor": number(minor)?, "op": operation, "value": number(count)?}),
    )
}

/// Reads a file. Empty if the host lacks the controller.
fn read(path: &Path) -> String {
    std::fs::read_to_string(path).unwrap_or_default()
}

fn number(path: &Path) -> u64 {
    match read(path).trim() {
        "max" => u64::MAX,
        text => text.parse().unwrap_or(0),
    }
}

/// Parses lines of a name and a number.
fn table(text: &str) -> BTreeMap<String, u64> {
    let rows = text.lines().filter_map(|line| line.split_once(' '));
    rows.filter_map(|(key, value)| Some((key.to_owned(), value.trim().parse().ok()?)))
        .collect()
}

fn get(table: &BTreeMap<String, u64>, key: &str) -> u64 {
    table.get(key).copied().unwrap_or(0)
}

fn host_memory() -> u64 {
    let info = rustix::system::sysinfo();
    info.totalram * u64::from(info.mem_unit)
}

/// Total time of all CPUs, busy and idle, in nanoseconds, and the number of CPUs.
fn host_time(stat: &str) -> (u64, usize) {
    let processors = stat
        .lines()
        .filter(|line| line.starts_with("cpu"))
        .count()
        .saturating_sub(1);
    // The file counts in ticks of 10 ms, which is too coarse for a short interval.
    let mut now = libc::timespec {
        tv_sec: 0,
        tv_nsec: 0,
    };
    // SAFETY: the call writes only to this structure.
    unsafe { libc::clock_gettime(libc::CLOCK_MONOTONIC, &raw mut now) };
    let nanos = now.tv_sec.unsigned_abs() * 1_000_000_000 + now.tv_nsec.unsigned_abs();
    (nanos.saturating_mul(processors as u64), processors)
}

/// Parses `/proc/net/dev`. Leaves out `lo`.
fn networks(text: &str) -> BTreeMap<&str, Value> {
    let rows = text.lines().filter_map(|line| line.split_once(':'));
    rows.filter_map(|(name, counters)| {
        let n: Vec<u64> = counters.split_whitespace().flat_map(str::parse).collect();
        let [rx_bytes, rx_packets, rx_errors, rx_dropped, _, _, _, _, tx_bytes, tx_packets, tx_errors, tx_dropped, ..] = n[..] else {
            return None;
        };
        let counters = json!({
            "rx_bytes": rx_bytes, "rx_packets": rx_packets, "rx_errors": rx_errors, "rx_dropped": rx_dropped,
            "tx_bytes": tx_bytes, "tx_packets": tx_packets, "tx_errors": tx_errors, "tx_dropped": tx_dropped,
        });
        Some((name.trim(), counters))
    })
    .filter(|(name, _)| *name != "lo")
    .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_the_kernels_counters() {
        let stat = "cpu  10 0 5 100 2 1 1 9 0 0\ncpu0 5 0 2 50 1 0 0 0 0 0\ncpu1 5 0 3 50 1 1 1 0 0 0\nintr 5\n";
        assert_eq!(host_time(stat).1, 2);
        let dev = "Inter-|   Receive                                                |  Transmit\n \
                   face |bytes    packets errs drop fifo frame compressed multicast|bytes    packets errs drop fifo colls carrier compressed\n    \
                   lo:     100       1    0    0    0     0          0         0      100       1    0    0    0     0       0          0\n  \
                   eth0:    1226      15    1    2    0     0          0         0      826      10    3    4    0     0       0          0\n";
        let links = networks(dev);
        assert_eq!(links.keys().collect::<Vec<_>>(), [&"eth0"]);
        assert_eq!(links["eth0"]["rx_bytes"], 1226);
        assert_eq!(links["eth0"]["tx_dropped"], 4);
        assert_eq!(transferred("8:16", "Read", "4096").unwrap()["minor"], 16);
        assert!(transferred("Total", "4096", "").is_none());
    }
}
