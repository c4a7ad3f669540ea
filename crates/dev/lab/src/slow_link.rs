//! Links with delay, loss and reordering. Not every kernel has netem, so VDE's programs carry the
//! packets between two TAP devices of the switch:
//!
//! ```text
//!   h1 ── bridge h1-far ── TAP h1-a ── vde_switch ── wirefilter ── TAP h1-b ── bridge seg1
//! ```
//!
//! `vde_switch` is there because `wirefilter` can open a TAP device only on its right side.

use std::path::PathBuf;

use anyhow::{Context, Result};
use rustix::process::Signal;

use crate::run::in_namespace;
use crate::underlay::{SWITCH, ip};
use crate::{Lab, cleanup, paths, process};

impl Lab {
    /// Delays and drops packets on a host's link, in each direction. The delay varies by a tenth,
    /// so packets overtake each other. Needs `vde_switch` and `wirefilter`.
    pub fn slow_down(&mut self, host: &str, delay_ms: u32, loss_percent: f32) -> Result<()> {
        self.speed_up(host)?;
        let bridge = self.state.bridge(host)?;
        let switch = paths::netns(self.name(), SWITCH);
        let dir = self.slow_link_dir(host);
        std::fs::create_dir(&dir)?;
        // A broadcast that the host sends before it moves comes round through the delay. The far
        // bridge would learn the host's address on the wrong port from it, and drop its packets.
        let devices = format!(
            "link add {host}-far up type bridge stp_state 0 forward_delay 0 mcast_snooping 0
             tuntap add {host}-a mode tap
             tuntap add {host}-b mode tap
             link set {host}-a master {host}-far up
             link set {host}-a type bridge_slave learning off
             link set {host}-b master {bridge} up\n"
        );
        ip(&switch, &devices)?;
        let dir = dir.display();
        let jitter = delay_ms / 10;
        let programs = format!(
            "vde_switch --daemon --pidfile {dir}/hub.pid --hub --tap {host}-a --sock {dir}/hub
             wirefilter --daemon --pidfile {dir}/wire.pid -v {dir}/hub:tap://{host}-b \
               --nofifo -d {delay_ms}+{jitter} -l {loss_percent}
             until [ -s {dir}/hub.pid -a -s {dir}/wire.pid ] &&
               [ $(bridge link | grep -c ' {host}-[ab]:.*forwarding') = 2 ]; do sleep 0.05; done"
        );
        in_namespace(&switch, &["timeout", "60", "sh", "-ec", &programs], "")
            .context("cannot start a slow link, which needs vde-switch and vde-wirefilter")?;
        ip(&switch, &format!("link set {host} master {host}-far\n"))
    }

    /// Gives a host a round trip of 150 ms, 1 % loss, and an MTU of 1,280 that no router reports.
    pub fn bad_link(&mut self, host: &str) -> Result<()> {
        self.slow_down(host, 75, 1.0)?;
        // The switch must see single packets, not the bundles of GSO.
        ip(&self.host(host)?.netns(), "link set eth0 gso_max_segs 1")?;
        self.swallow(host, 1280)
    }

    /// Ends [`Self::slow_down`]. The packets that are being delayed are lost.
    pub fn speed_up(&mut self, host: &str) -> Result<()> {
        let bridge = self.state.bridge(host)?;
        let dir = self.slow_link_dir(host);
        if !dir.exists() {
            return Ok(());
        }
        let switch = paths::netns(self.name(), SWITCH);
        let bypass = format!("link set {host}-b nomaster\nlink set {host} master {bridge}\n");
        ip(&switch, &bypass)?;
        for file in ["wire.pid", "hub.pid"] {
            let pid = std::fs::read_to_string(dir.join(file))?.trim().parse()?;
            if let Some(process) = process::Id::of(pid) {
                process.signal(Signal::KILL);
            }
        }
        let removal = format!("link del {host}-a\nlink del {host}-b\nlink del {host}-far\n");
        ip(&switch, &removal)?;
        cleanup::remove_tree(&dir)
    }

    /// The directory of the sockets and pid files. It exists while the link is slow.
    fn slow_link_dir(&self, host: &str) -> PathBuf {
        paths::dir(self.name()).join(format!("slow-link-{host}"))
    }
}
