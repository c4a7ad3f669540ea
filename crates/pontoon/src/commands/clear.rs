//! `pontoon network clear`: removes what a stopped daemon left in the kernel, so that another engine finds the host's network as
//! it was.

use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context as _, Result};
use clap::{Arg, ArgMatches, Command, value_parser};
use netstate::NetState;

use crate::files::create_root;
use crate::identity::KERNEL_MARK;
use crate::instance_lock::{InstanceLock, check_dockerd, check_other_containers};

pub fn command() -> Command {
    Command::new("clear")
        .about("Remove the links, firewall rules and namespaces of a stopped daemon")
        .long_about(
            "Remove the links, firewall rules and namespaces of a stopped daemon.\n\n\
             Use it before another engine takes over. The daemon creates them again when it starts. If Pontoon has enabled \
             IP forwarding, this disables it. Refused while the daemon or \
             containers run.",
        )
        .arg(
            Arg::new("exec-root")
                .long("exec-root")
                .value_name("DIR")
                .default_value("/run/pontoon")
                .value_parser(value_parser!(PathBuf))
                .help("Exec root of the daemon"),
        )
}

#[tokio::main(flavor = "current_thread")]
pub async fn run(matches: &ArgMatches) -> Result<()> {
    let exec_root = matches.get_one::<PathBuf>("exec-root").cloned();
    let (had_forwarding, removed) = clear(&exec_root.unwrap_or_default()).await?;
    if had_forwarding {
        println!("Disabled IP forwarding, which Pontoon had enabled");
    }
    println!("Removed from the kernel: {removed} links, rules and namespaces");
    Ok(())
}

/// Returns whether forwarding was disabled, and how many objects were removed.
async fn clear(exec_root: &Path) -> Result<(bool, usize)> {
    create_root(exec_root)?;
    let lock = InstanceLock::acquire(KERNEL_MARK, exec_root, exec_root).await;
    let _lock = lock.context("stop the daemon first")?;
    // No daemon has these directories, so this finds the containers of any.
    check_other_containers(Path::new("/"), Path::new("/"))?;
    // The other engine needs the port of gossip.
    stand_in::StandIn::new(exec_root, Vec::new(), Duration::ZERO)
        .relieve()
        .await;
    let config = netstate::Config {
        netns_dir: exec_root.join("netns"),
        mark: KERNEL_MARK.into(),
        cgroup: None,
    };
    let kernel = NetState::start(config).await?;
    // First: without the rules, the host would route between its neighbours. A running dockerd
    // needs the forwarding, though.
    let is_alone = check_dockerd().is_ok();
    let had_forwarding = is_alone && kernel.undo_forwarding().await?;
    let removed = kernel.remove_leftovers().await?;
    if is_alone {
        netstate::clear_host_firewall()?;
    }
    Ok((had_forwarding, removed))
}
