//! `pontoon-follow`: the daemon's network controller alone, which applies other hosts' changes while no daemon runs.
//!
//! It works on a copy of the stored networks, so that the data root of a stopped daemon can be saved, moved or opened.

use std::path::Path;
use std::sync::Arc;
use std::thread::sleep;
use std::time::Duration;

use anyhow::{Context as _, Result};
use rustix::process::{Signal, set_parent_process_death_signal};
use stand_in::follower::{Lock, follow};
use tokio::sync::{mpsc, watch};
use tracing::info;

use super::network_setup::Setup;
use crate::identity::KERNEL_MARK;
use crate::instance_lock::is_daemon_running;

/// The follower's directory in the exec root.
const DIR: &str = "follower";
const WAIT_FOR_LOCK: Duration = Duration::from_millis(500);
const FOR_EVER: Duration = Duration::from_secs(u32::MAX as u64);

/// The name identifies the executable, because only the last daemon's own release may follow it.
fn setup_file() -> Result<String> {
    let (device, inode) = sidecar::program()?;
    Ok(format!("{DIR}/{device}-{inode}.json"))
}

/// Stores the daemon's settings for the next follower, and removes the last one's files.
pub(super) fn leave_setup(setup: &Setup) -> Result<()> {
    let dir = setup.exec_root.join(DIR);
    disk::create_dirs(&dir, 0o700)?;
    for file in std::fs::read_dir(dir)? {
        std::fs::remove_file(file?.path())?;
    }
    Ok(std::fs::write(
        setup.exec_root.join(setup_file()?),
        serde_json::to_vec(setup)?,
    )?)
}

pub fn run(exec_root: &Path) -> Result<()> {
    rustix::thread::set_name(c"pontoon-follow")?;
    set_parent_process_death_signal(Some(Signal::KILL))?;
    let lock = Lock::open(exec_root)?;
    while is_daemon_running(KERNEL_MARK) || !lock.try_take() {
        sleep(WAIT_FOR_LOCK);
    }
    let setup = std::fs::read(exec_root.join(setup_file()?));
    let setup = setup.context(
        "cannot read the last daemon's settings, perhaps because it was another release",
    )?;
    sidecar::runtime()?.block_on(serve(serde_json::from_slice(&setup)?))
}

async fn serve(setup: Setup) -> Result<()> {
    let mut config = setup.network_config();
    let copy = setup.exec_root.join(DIR);
    cnm::copy_state(&config.dir, &copy).context("cannot copy the stored networks")?;
    config.dir = copy;
    config.is_follower = true;
    let kernel = setup.start_kernel().await?;
    // Whoever has stopped the daemon may want to change the kernel by hand.
    kernel.pause_healing(FOR_EVER).await?;
    if !setup.is_beside_docker {
        super::flannel::follow(&setup.exec_root, &config.firewall, &kernel).await?;
    }
    let plugins = Arc::new(plugin_client::Plugins::new(setup.plugin_dirs.clone()));
    let (events, _) = mpsc::unbounded_channel();
    let networks =
        cnm::Controller::start(config, kernel, drivers::all(), Some(plugins), events).await?;
    networks.adopt().await;
    info!("following other hosts' containers in the daemon's place");

    let tunnel_keys = watch::Sender::default();
    let (_, status_requests) = mpsc::channel(1);
    boxed::spawn(swarm_node::encrypt_tunnels(
        networks.clone(),
        tunnel_keys.subscribe(),
        setup.tunnels(),
        setup.data_root.join("swarm"),
        status_requests,
    ));
    if !setup.is_in_mesh {
        let networks = networks.clone();
        boxed::spawn(async move { networks.follow_offloads().await });
    }
    follow(&setup.exec_root, &networks, tunnel_keys).await
}
