//! `pontoon mesh add` and `leave`, beside Docker and with Pontoon's engine. All hosts are checked before the first one changes.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, anyhow, bail, ensure};
use engine_types::pontoon::{MeshHost, MeshHostState};
use futures_util::future::join_all;
use serde_json::from_value;

use super::add::{remember_login, undo};
use super::closed_ports::probe_on;
use super::context::typed_address;
use super::logins::{Login, THIS_HOST};
use super::manager::{retry, wait};
use super::remote::{Access, Remote};
use super::terminal::{check_interrupt, report};
use crate::protocol::{ApiCall, Membership, Port, Probe, Request, Returning};

/// The hosts' connections, VXLAN and gossip. They pass a host's firewall a second time, when they leave the tunnel.
const IN_TUNNEL: [Port; 4] = [
    Port::Tcp(6783),
    Port::Udp(6784),
    Port::Tcp(7946),
    Port::Udp(7946),
];
const FIRST_ADDRESSES: Duration = Duration::from_secs(30);

pub struct MeshAdd {
    pub hosts: Vec<String>,
    /// If this is empty, the hosts connect to the addresses that ssh uses.
    pub via: Vec<String>,
    pub password: Option<String>,
    pub timeout: Duration,
    /// Hosts that stay out of the mesh may come back with their containers.
    pub readmit: bool,
    /// Hosts without an engine get Pontoon's.
    pub may_install: bool,
}

async fn connect(host: &str, access: &Access) -> Result<Remote> {
    Ok(access.connect_as(&Login::named_or_here(host)).await?.0)
}

pub(super) async fn list(remote: &mut Remote) -> Result<Vec<MeshHost>> {
    Ok(from_value(
        remote
            .ask(Request::Api(ApiCall::new("GET", "/pontoon/mesh")))
            .await?,
    )?)
}

pub(super) async fn own_entry(remote: &mut Remote) -> Result<MeshHost> {
    let own = list(remote)
        .await?
        .into_iter()
        .find(|host| host.state == MeshHostState::Own);
    own.with_context(|| {
        format!(
            "{} is not in the mesh now: run pontoon doctor on it",
            remote.name
        )
    })
}

impl MeshAdd {
    pub async fn run(&self, access: &Access) -> Result<()> {
        let mut remotes = Vec::new();
        let result = self.add(access, &mut remotes).await;
        for mut remote in remotes {
            if result.is_err() {
                undo(&mut remote).await;
            }
            remote.close().await;
        }
        result
    }

    async fn add(&self, access: &Access, remotes: &mut Vec<Remote>) -> Result<()> {
        let checked = self.hosts.iter().map(async |host| {
            let mut remote = connect(host, access).await?;
            let may_install = self.may_install;
            let membership: Option<Membership> =
                from_value(remote.ask(Request::CheckMesh { may_install }).await?)?;
            anyhow::Ok((remote, membership))
        });
        let mut present = Vec::new();
        for (host, checked) in self.hosts.iter().zip(join_all(checked).await) {
            match checked {
                Ok((remote, membership)) => {
                    remotes.push(remote);
                    present.extend(membership);
                }
                Err(error) => report(host, &format!("failed: {error:#}")),
            }
        }
        ensure!(remotes.len() == self.hosts.len(), "no host was changed");

        let has_new = present.len() < remotes.len();
        let membership = self.membership(present, has_new, access).await?;
        // One after the other would take so long that the first host gives up waiting.
        let installations = remotes.iter_mut().map(async |remote| {
            remote
                .ask(Request::InstallForMesh)
                .await
                .context(remote.name.clone())
        });
        for installed in join_all(installations).await {
            installed?;
        }
        for remote in &mut *remotes {
            check_interrupt()?;
            remote
                .ask(Request::JoinMesh(membership.clone()))
                .await
                .context(remote.name.clone())?;
        }
        let mut to_start = Vec::new();
        report("pontoon", "wait until the hosts reach each other");
        let mut admitted = Ok(());
        let reached = wait(self.timeout, async || {
            // A host may learn only now that it is out.
            admitted = self.admit(remotes, &mut to_start).await;
            if admitted.is_err() {
                return Ok(());
            }
            self.check_paths(remotes).await
        });
        let reached = reached.await.with_context(|| {
            format!(
                "open port 6783 for TCP and UDP at {}, or name another address with --via",
                Vec::from_iter(membership.via).join(" or ")
            )
        });
        // The host may have yet to learn the networks, and to get addresses.
        let deadline = Instant::now() + FIRST_ADDRESSES;
        for (index, container) in to_start {
            let remote = &mut remotes[index];
            let start = async || remote.ask(Request::StartContainer(container.clone())).await;
            let text = match retry(deadline.saturating_duration_since(Instant::now()), start).await
            {
                Ok(_) => format!("started {container}"),
                Err(error) => format!("warning: {error:#}"),
            };
            report(&remote.name, &text);
        }
        admitted?;
        reached?;
        if has_new && remotes.len() > 1 {
            check_firewalls(remotes).await?;
        }
        for remote in &mut *remotes {
            remote.ask(Request::Keep).await?;
            if remote.name != THIS_HOST {
                let id = own_entry(remote).await.map(|own| own.id);
                remember_login(remote, id, access);
            }
            report(&remote.name, "ready");
        }
        report(
            "pontoon",
            "the mesh is ready. Next, on any of its hosts: pontoon network create NAME",
        );
        Ok(())
    }

    /// Lets those hosts back in that were removed, cloned or restored. Notes their containers, each with the position of its host.
    async fn admit(
        &self,
        remotes: &mut [Remote],
        to_start: &mut Vec<(usize, String)>,
    ) -> Result<()> {
        for (index, remote) in remotes.iter_mut().enumerate() {
            let name = remote.name.clone();
            let checked = remote
                .ask(Request::CheckAdmission)
                .await
                .context(name.clone())?;
            let Some(host) = from_value::<Option<Returning>>(checked)? else {
                continue;
            };
            let reason = host.reason;
            let containers = host.containers.join(", ");
            // A host may be named only as the way into the mesh, which does not show that its data is wanted.
            ensure!(
                self.readmit || containers.is_empty(),
                "{name} stays out of the mesh, because {reason}. These containers may have outdated data: {containers}. Remove them, or let them in with --readmit"
            );
            report(
                &name,
                &format!("it was out of the mesh, because {reason}, and joins as a new host"),
            );
            if !containers.is_empty() {
                report(
                    &name,
                    &format!(
                        "these containers are let back in, with the data that they have: {containers}"
                    ),
                );
            }
            to_start.extend(host.to_start.iter().map(|one| (index, one.clone())));
            remote
                .ask(Request::AdmitToMesh(host.to_start))
                .await
                .context(name.clone())?;
            if let Some(id) = host.listed_id {
                report(
                    &name,
                    &format!(
                        "the mesh still lists its previous id. Unless that is the original of a clone, run: pontoon mesh rm {id}"
                    ),
                );
            }
        }
        Ok(())
    }

    async fn membership(
        &self,
        present: Vec<Membership>,
        has_new: bool,
        access: &Access,
    ) -> Result<Membership> {
        let mut passwords = BTreeSet::from_iter(
            self.password
                .iter()
                .map(|password| password.trim().to_owned()),
        );
        let mut via = BTreeSet::from_iter(self.via.iter().cloned());
        if via.is_empty() && has_new {
            for host in &self.hosts {
                via.extend(
                    typed_address(host, &access.ssh_arguments)
                        .await
                        .map(|address| address.to_string()),
                );
            }
        }
        for membership in present {
            passwords.insert(membership.password);
            via.extend(membership.via);
        }
        ensure!(
            passwords.len() < 2,
            "the passwords differ, so these are two meshes: run pontoon mesh leave on the hosts of one"
        );
        ensure!(
            !via.is_empty(),
            "name an address at which the hosts reach one of them, with --via"
        );
        let is_plain = |c: char| c.is_ascii_alphanumeric() || ".-_:[]".contains(c);
        if let Some(invalid) = via
            .iter()
            .find(|host| host.is_empty() || !host.chars().all(is_plain))
        {
            bail!("{invalid:?} is no host name or address");
        }
        let password = passwords
            .pop_first()
            .map_or_else(engine_types::id::random, Ok)?;
        Ok(Membership { password, via })
    }

    async fn check_paths(&self, remotes: &mut [Remote]) -> Result<()> {
        let mut named = Vec::new();
        for remote in &mut *remotes {
            named.push((own_entry(remote).await?.id, remote.name.clone()));
        }
        // A mesh that exists has at least one more host.
        let is_joining = self.password.is_some() && !self.via.is_empty();
        for remote in remotes {
            let mut reached = list(remote).await?;
            reached.retain(|host| host.state != MeshHostState::Unreachable);
            for (id, name) in &named {
                ensure!(
                    reached.iter().any(|host| host.id == *id),
                    "{} does not reach {name}",
                    remote.name
                );
            }
            ensure!(
                !is_joining || reached.len() > 1,
                "{} reaches no host with this password",
                remote.name
            );
        }
        Ok(())
    }
}

async fn check_firewalls(remotes: &mut [Remote]) -> Result<()> {
    let mut addresses = Vec::new();
    for remote in &mut *remotes {
        addresses.push(own_entry(remote).await?.address.parse()?);
    }
    // Each host sends to the next one.
    addresses.rotate_left(1);
    let probes = remotes.iter_mut().zip(addresses).map(|(remote, peer)| {
        let probe = Probe {
            peer,
            tunnel: Some("mesh0".into()),
            may_be_behind_nat: true,
            own_ports: IN_TUNNEL.into(),
            peer_ports: IN_TUNNEL.into(),
        };
        probe_on(remote, probe)
    });
    for is_open in join_all(probes).await {
        ensure!(
            is_open?,
            "a firewall drops packets inside the tunnel: let it accept these ports on the interface mesh0"
        );
    }
    Ok(())
}

pub async fn leave_mesh(hosts: &[String], force: bool, access: &Access) -> Result<()> {
    let mut remotes = Vec::new();
    let leave = async {
        for host in hosts {
            let connected = connect(host, access).await;
            remotes.push(connected.map_err(|error| {
                anyhow!(
                    "{host}: {error:#}. If it is permanently lost, run pontoon mesh rm on another host"
                )
            })?);
        }
        // A host that has to stay may need the others as relays.
        if remotes.len() > 1 && !force {
            for remote in &mut remotes {
                remote
                    .ask(Request::CheckLeaving)
                    .await
                    .context(format!("no host was changed: {}", remote.name))?;
            }
        }
        // The first one goes last: the others may know the mesh only through it.
        for remote in remotes.iter_mut().rev() {
            remote
                .ask(Request::LeaveMesh { force })
                .await
                .context(remote.name.clone())?;
        }
        Ok(())
    };
    let result = leave.await;
    for remote in remotes {
        remote.close().await;
    }
    result
}
