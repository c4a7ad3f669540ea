//! Makes Pontoon's engine a host of a mesh, and takes it out, by two keys in its `daemon.json`.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use anyhow::{Context as _, Result, ensure};
use beside_docker::name_of;
use encodings::percent;
use engine_types::container::Summary;
use engine_types::network;
use engine_types::pontoon::MeshHost;
use engine_types::system::Info;
use serde_json::{Map, Value, json};

use super::beside_docker::UNHEARD;
use super::files::File;
use super::settings::read_settings;
use super::steps::{Journal, Step, check_restart, is_running, remove_folders};
use super::versions::check_peer;
use crate::protocol::{ApiCall, Membership, ask, get, release};

const HOSTS_KEY: &str = "mesh";
const PASSWORD_KEY: &str = "mesh-password-file";
/// A password file with another name is the administrator's.
const PASSWORD: &str = "/etc/pontoon/password-of-mesh-add";

/// What the flags and the settings of `pontoon.service` say.
pub struct MeshSettings {
    /// Its `daemon.json`, which may be missing.
    pub file: PathBuf,
    /// If that file had no settings, the daemon would read those in Docker's.
    pub hides_dockers_file: bool,
    pub hosts: Vec<String>,
    pub password_file: Option<PathBuf>,
    pub data_root: PathBuf,
}

impl MeshSettings {
    fn file_with(&self, keys: Map<String, Value>) -> File {
        File::edited(&self.file, format!("{:#}\n", Value::from(keys)))
    }

    /// With this folder, a host would bring its former mesh's hosts and networks into the next one.
    fn identity(&self) -> PathBuf {
        self.data_root.join("mesh")
    }

    /// Fails if the host has what is left of a mesh.
    pub(crate) fn check_is_new(&self) -> Result<()> {
        ensure!(
            self.hosts.is_empty() && !self.identity().exists(),
            "it has been in a mesh before: run pontoon install on it if necessary, and then pontoon mesh leave"
        );
        Ok(())
    }
}

async fn hosts() -> Result<Vec<MeshHost>> {
    get(&api_client::local_daemon(), "/pontoon/mesh").await
}

/// This is false if the daemon has refused its new settings.
async fn is_in_mesh() -> bool {
    is_running() && hosts().await.is_ok()
}

/// Fails if the daemon could not be restarted with other settings.
async fn check_daemon() -> Result<()> {
    let info: Result<Info> = get(&api_client::local_daemon(), "/info").await;
    let info =
        info.context("Pontoon is installed, but does not answer: see systemctl status pontoon")?;
    ensure!(
        is_running(),
        "this host's daemon does not run as pontoon.service"
    );
    ensure!(
        info.swarm.local_node_state == "inactive",
        "this host is in a swarm, whose gossip needs the same port as a mesh's"
    );
    check_release(&info)?;
    check_restart()
}

fn check_release(info: &Info) -> Result<()> {
    check_peer(&release(&info.server_version).context("another engine answers on its socket")?)
}

/// Fails if the host cannot join. Returns its settings if it is in a mesh already.
pub(crate) async fn check(settings: &MeshSettings) -> Result<Option<Membership>> {
    let Some(file) = &settings.password_file else {
        check_daemon().await?;
        settings.check_is_new()?;
        return Ok(None);
    };
    let listed = hosts()
        .await
        .context("its settings name a mesh: run systemctl restart pontoon on it")?;
    ensure!(
        !listed.is_empty(),
        "it stays out of its mesh, and pontoon doctor says why. It joins by itself once you have stopped its containers on the mesh's networks"
    );
    check_release(&get(&api_client::local_daemon(), "/info").await?)?;
    let password = std::fs::read_to_string(file);
    let password = password.with_context(|| format!("cannot read {}", file.display()))?;
    Ok(Some(Membership {
        password: password.trim().into(),
        via: BTreeSet::from_iter(settings.hosts.iter().cloned()),
    }))
}

pub(crate) fn plan_joining(settings: &MeshSettings, membership: &Membership) -> Result<[Step; 2]> {
    let password = File::secret(PASSWORD, &format!("{}\n", membership.password));
    let mut keys = read_settings(&settings.file)?;
    keys.insert(HOSTS_KEY.into(), json!(membership.via));
    keys.insert(PASSWORD_KEY.into(), PASSWORD.into());
    Ok([
        Step::Write(vec![password, settings.file_with(keys)]),
        Step::Restart,
    ])
}

/// `journal` has applied the steps of [`plan_joining`] to these settings.
pub(crate) async fn take_back(
    settings: &MeshSettings,
    journal: &mut Journal,
    report: fn(String),
) -> Result<()> {
    if is_in_mesh().await {
        connections(false).await?;
    }
    journal.undo()?;
    restart_outside(settings, report).await
}

/// Fails if the host cannot leave. Otherwise returns the result of [`connections`].
pub(crate) async fn check_leaving(
    settings: &MeshSettings,
    force: bool,
) -> Result<Vec<(String, String)>> {
    if settings.hosts.is_empty() {
        ensure!(settings.identity().exists(), "this host is in no mesh");
    } else {
        let keys = read_settings(&settings.file)?;
        let file = settings.file.display();
        ensure!(
            keys.contains_key(HOSTS_KEY) && keys.contains_key(PASSWORD_KEY),
            "flags make it a host of the mesh: move them into {file}"
        );
        ensure!(
            keys.len() > 2 || !settings.hides_dockers_file,
            "{file} would be empty, so the settings in /etc/docker/daemon.json would apply: keep all settings in one file"
        );
    }
    check_daemon().await?;
    connections(force).await
}

/// Returns the names of the containers on the mesh's networks, each with that of a network. Fails if there are any, unless forced.
async fn connections(force: bool) -> Result<Vec<(String, String)>> {
    let daemon = api_client::local_daemon();
    let networks: Vec<network::Inspect> = get(&daemon, "/networks").await?;
    let containers: Vec<Summary> = get(&daemon, "/containers/json?all=1").await?;
    // A host that is out of its mesh does not list the mesh's networks.
    let is_out = api_client::optional(hosts().await)?.is_some_and(|listed| listed.is_empty());
    let mut found = Vec::new();
    for container in &containers {
        let settings = container.network_settings.iter();
        for (name, endpoint) in settings.flat_map(|all| all.networks.iter().flatten()) {
            // A container that has never run names its network only.
            let id = &endpoint.network_id;
            let is_meant = |network: &&network::Inspect| {
                network.id == *id || (id.is_empty() && network.name == *name)
            };
            let listed = networks.iter().find(is_meant);
            if listed.map_or(is_out, |network| network.scope == "global") {
                found.push((name_of(container).to_owned(), name.clone()));
            }
        }
    }
    let names = BTreeSet::from_iter(found.iter().map(|(name, _)| name.as_str()));
    ensure!(
        force || names.is_empty(),
        "these containers are on the mesh: {}. Remove them, or disconnect them with --force",
        Vec::from_iter(names).join(", ")
    );
    Ok(found)
}

/// The engine and its containers stay. It also finishes what an earlier call has begun.
pub(crate) async fn leave(settings: &MeshSettings, force: bool, report: fn(String)) -> Result<()> {
    let connected = check_leaving(settings, force).await?;
    let mut journal = Journal::new(report);
    if !settings.hosts.is_empty() {
        let mut keys = read_settings(&settings.file)?;
        keys.remove(HOSTS_KEY);
        keys.remove(PASSWORD_KEY);
        journal.apply(&[Step::Write(vec![settings.file_with(keys)])])?;
    }
    for (name, network) in connected {
        report(format!(
            "warning: container {name} loses the network {network}"
        ));
        let path = format!("/networks/{}/disconnect", percent::encode(&network));
        ask(ApiCall::post(
            &path,
            &json!({"Container": name, "Force": true}),
        ))
        .await?;
    }
    if Path::new(PASSWORD).exists() {
        journal.apply(&[Step::Remove(vec![PASSWORD.into()])])?;
    }
    restart_outside(settings, report).await
}

/// Call it once the file names no mesh.
async fn restart_outside(settings: &MeshSettings, report: fn(String)) -> Result<()> {
    if is_in_mesh().await {
        report("leave the mesh".into());
        if let Err(error) = ask(ApiCall::new("POST", "/pontoon/leave")).await {
            report(format!("warning: {UNHEARD} ({error:#})"));
        }
    }
    Journal::new(report).apply(&[Step::Restart])?;
    remove_folders(&[&settings.identity().to_string_lossy()])
}
