//! `pontoon mesh upgrade`, beside Docker and with Pontoon's engine. Every host is checked before the first one changes.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use anyhow::{Context as _, Result, bail, ensure};
use engine_types::pontoon::{MeshHost, MeshHostState};
use futures_util::future::join_all;

use super::action::Action;
use super::logins::Login;
use super::manager::{Manager, wait};
use super::mesh::{list, own_entry};
use super::remote::{Access, Remote};
use super::terminal::{check_interrupt, report};
use crate::host::check_peer;
use crate::protocol::Request;

const VERSION: &str = env!("CARGO_PKG_VERSION");

pub enum MeshHosts {
    Named(Vec<String>),
    /// All that the daemon at this address lists.
    KnownTo(String),
}

/// A way to log in, and the id that the host has to have.
type Target = (Login, Option<String>);

pub async fn upgrade_mesh(hosts: MeshHosts, timeout: Duration, access: &Access) -> Result<()> {
    let targets = match hosts {
        MeshHosts::Named(hosts) => {
            Vec::from_iter(hosts.iter().map(|host| (Login::named_or_here(host), None)))
        }
        MeshHosts::KnownTo(daemon) => all_hosts(&daemon, access).await?,
    };
    let mut hosts = Vec::new();
    let prepared = join_all(targets.iter().map(|target| prepare(target, access))).await;
    for ((login, _), host) in targets.iter().zip(prepared) {
        match host {
            Ok(host) => hosts.push(host),
            Err(error) => report(&login.host, &format!("failed: {error:#}")),
        }
    }
    let upgrade_all = async {
        ensure!(
            hosts.len() == targets.len(),
            "no host was changed: fix those that have failed, remove them with pontoon mesh rm, or name the others"
        );
        check_others(&mut hosts, access)
            .await
            .context("no host was changed")?;
        for (remote, action) in &mut hosts {
            if let Err(error) = upgrade(remote, action, timeout).await {
                report(&remote.name, &format!("failed: {error:#}"));
                bail!(
                    "stopped at {}: the hosts after it are unchanged",
                    remote.name
                );
            }
        }
        Ok(())
    };
    let result = upgrade_all.await;
    join_all(hosts.into_iter().map(|(remote, _)| remote.close())).await;
    result
}

async fn all_hosts(daemon: &str, access: &Access) -> Result<Vec<Target>> {
    let advice = "run this on a host of the mesh, name one with -H ssh://USER@HOST, or name all as arguments";
    let asked = Manager::open(daemon, access).await.context(advice)?;
    let listed = asked.get::<Vec<MeshHost>>("/pontoon/mesh").await;
    asked.close().await;
    let mut targets = Vec::new();
    for host in listed.context(advice)? {
        let mut login = Login::of_daemon(daemon).filter(|_| host.state == MeshHostState::Own);
        if login.is_none() {
            login = Login::load(&host.id)?;
        }
        // A host's own word for its name could lead ssh, and the password for sudo, to a stranger.
        let login = login.with_context(|| {
            format!(
                "pontoon mesh add has not reached {:?} from here: name the hosts as arguments",
                host.name
            )
        })?;
        targets.push((login, Some(host.id)));
    }
    Ok(targets)
}

async fn prepare((login, id): &Target, access: &Access) -> Result<(Remote, Action)> {
    let (mut remote, platform) = access.connect_as(login).await?;
    let own = own_entry(&mut remote).await?;
    ensure!(
        id.as_ref().is_none_or(|id| *id == own.id),
        "this login leads to another host now"
    );
    let action = Action::choose(&mut remote, platform).await?;
    Ok((remote, action))
}

/// Fails if a host of the mesh that is not among `named` is too old. A mesh does not know its hosts' releases, so this logs in
/// to them, and warns of those for which it cannot.
async fn check_others(named: &mut [(Remote, Action)], access: &Access) -> Result<()> {
    let mut checked = BTreeSet::new();
    let mut others = BTreeMap::new();
    for (remote, _) in named {
        for host in list(remote).await? {
            if host.state == MeshHostState::Own {
                checked.insert(host.id);
            } else {
                others.insert(host.id.clone(), host);
            }
        }
    }
    others.retain(|id, _| !checked.contains(id));
    let releases = join_all(others.values().map(|host| release_of(host, access))).await;
    for (host, release) in others.values().zip(releases) {
        let name = host.name.escape_debug().to_string();
        match release {
            Ok(release) => check_peer(&release).context(name)?,
            Err(error) => report(
                &name,
                &format!(
                    "warning: make sure that it runs at least the release before {VERSION}, because this cannot be checked: {error:#}"
                ),
            ),
        }
    }
    Ok(())
}

async fn release_of(host: &MeshHost, access: &Access) -> Result<String> {
    ensure!(
        host.state != MeshHostState::Unreachable,
        "it is unreachable"
    );
    let login = Login::load(&host.id)?.context("pontoon mesh add has not reached it from here")?;
    let (mut remote, _) = access.connect_as(&login).await?;
    let own = own_entry(&mut remote).await;
    let release = remote.ask(Request::Release).await;
    remote.close().await;
    ensure!(own?.id == host.id, "its login leads to another host now");
    Ok(serde_json::from_value(release?)?)
}

async fn reached(remote: &mut Remote) -> Result<Vec<MeshHost>> {
    let mut hosts = list(remote).await?;
    hosts.retain(|host| host.state != MeshHostState::Unreachable);
    Ok(hosts)
}

async fn upgrade(remote: &mut Remote, action: &Action, timeout: Duration) -> Result<()> {
    check_interrupt()?;
    let before = reached(remote).await?;
    action.apply(remote).await?;
    let is_back = wait(timeout, async || {
        let now = reached(remote).await?;
        for host in &before {
            let is_reached = now.iter().any(|other| other.id == host.id);
            ensure!(is_reached, "it no longer reaches {}", host.name);
        }
        Ok(())
    });
    is_back.await.context("it has not come back")?;
    report(&remote.name, &format!("ready, with {VERSION}"));
    Ok(())
}
