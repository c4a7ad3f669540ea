//! Serves the requests of `pontoon node` on a host, as root, in a temporary folder.

use std::fs::File;
use std::io::{self, Read as _, Write as _};

use anyhow::{Context as _, Result, bail, ensure};
use engine_types::system::Info;
use engine_types::{from_reply, volume};
use rustix::event::{PollFd, PollFlags, Timespec, poll};
use serde::Deserialize;
use serde_json::{Value, json};
use sha2::{Digest as _, Sha256};

use crate::host::{
    self, Edit, Journal, Manual, MeshSettings, OWN_PROGRAM, Step, beside_docker, engine_in_mesh,
    packages,
};
use crate::ports;
use crate::protocol::{
    ApiCall, Installed, Membership, Operation, Reply, Request, SettingChanges, ask, get, release,
};
use crate::run::call;

const NO_SERVICE: &str = "this node's daemon does not run as pontoon.service";

/// Checks new settings, and returns the change of the file if there is one.
type PlanSettings = fn(&SettingChanges) -> Result<Option<Edit>>;

struct Agent {
    manual: Manual,
    /// The runc of the release, unless the host has it already.
    runc: Option<Vec<u8>>,
    mesh_settings: fn() -> Result<MeshSettings>,
    plan_settings: PlanSettings,
    journal: Journal,
    has_changed_settings: bool,
    /// The engine's former settings, and their change.
    mesh_change: Option<(MeshSettings, Journal)>,
    has_joined: bool,
    has_added_service: bool,
    is_mesh_for_engine: bool,
    /// This agent has started a daemon that had no containers and volumes.
    was_empty: bool,
    /// There may be changes, and nobody has said yet that they stay.
    is_pending: bool,
    lock: Option<File>,
    operation: Option<Operation>,
}

/// Returns when standard input ends.
pub async fn serve(
    manual: Manual,
    mesh_settings: fn() -> Result<MeshSettings>,
    plan_settings: PlanSettings,
) -> Result<()> {
    let mut agent = Agent {
        manual,
        runc: None,
        mesh_settings,
        plan_settings,
        journal: Journal::new(progress),
        has_changed_settings: false,
        mesh_change: None,
        has_joined: false,
        has_added_service: false,
        is_mesh_for_engine: false,
        was_empty: false,
        is_pending: false,
        lock: None,
        operation: None,
    };
    send(&Reply::Done(Value::Null));
    while let Some(request) = receive(agent.is_pending) {
        match agent.handle(request).await {
            Ok(value) => send(&Reply::Done(value)),
            Err(error) => send(&Reply::Failed(format!("{error:#}"))),
        }
    }
    if agent.is_pending {
        if agent.has_joined {
            let swarm = info().await?.swarm;
            ensure!(
                !swarm.control_available || swarm.nodes == 1,
                "this manager stays"
            );
        }
        agent.undo().await?;
    }
    Ok(())
}

/// Fails if the host has containers or volumes, or if its daemon does not tell.
async fn check_unused() -> Result<()> {
    let info = info().await?;
    let listed: volume::ListResponse = get(&api_client::local_daemon(), "/volumes").await?;
    ensure!(
        !info.server_version.is_empty(),
        "its daemon does not say what it has"
    );
    ensure!(
        info.containers == 0 && listed.volumes.is_empty(),
        "it has got containers or volumes meanwhile"
    );
    Ok(())
}

fn receive(is_pending: bool) -> Option<Request> {
    // sshd may take hours to notice that a laptop has gone to sleep.
    let limit = Timespec {
        tv_sec: 300,
        tv_nsec: 0,
    };
    if is_pending
        && poll(
            &mut [PollFd::new(&io::stdin(), PollFlags::IN)],
            Some(&limit),
        ) == Ok(0)
    {
        return None;
    }
    let mut line = String::new();
    io::stdin().read_line(&mut line).ok()?;
    serde_json::from_str(&line).ok()
}

/// The work goes on if nobody listens any more.
fn send(reply: &Reply) {
    let _ = writeln!(io::stdout(), "{}", json!(reply));
}

fn progress(text: String) {
    send(&Reply::Progress(text));
}

async fn info() -> Result<Info> {
    get(&api_client::local_daemon(), "/info").await
}

/// Whether the host's engine is Pontoon's.
fn has_engine() -> bool {
    host::has_unit() && !host::has_docker() && !beside_docker::is_installed()
}

async fn running_release() -> Result<String> {
    if beside_docker::is_installed() {
        let installed = host::installed_release();
        return installed.context("its binary does not start: run pontoon mesh add with it");
    }
    let info = info().await?;
    let running = release(&info.server_version);
    running.context("this node runs Docker: see pontoon migrate")
}

impl Agent {
    async fn handle(&mut self, request: Request) -> Result<Value> {
        match request {
            Request::Api(call) => return ask(call).await,
            Request::StartOperation(path) => {
                let operation = Operation::start(&api_client::local_daemon(), &path).await?;
                self.operation = Some(operation);
            }
            Request::NextLine => {
                let operation = self.operation.as_mut().context("no operation runs")?;
                return Ok(json!(operation.next_line().await?));
            }
            Request::WantsRunc(digest) => return Ok(wants_runc(&digest).into()),
            Request::Runc { length } => self.runc = Some(read_input(length)?),
            Request::Install => self.install().await?,
            Request::HasAddress(ip) => {
                return Ok(std::net::UdpSocket::bind((ip, 0)).is_ok().into());
            }
            Request::AddressTowards(peer) => return Ok(json!(ports::address_towards(peer)?)),
            Request::Probe(probe) => return Ok(json!(ports::probe(&probe)?)),
            Request::JoinSwarm(call) => {
                self.has_joined = true;
                ask(call).await?;
            }
            Request::CheckMesh { may_install } => {
                return Ok(json!(self.check_mesh(may_install).await?));
            }
            Request::InstallForMesh if self.is_mesh_for_engine && !has_engine() => {
                self.install().await?
            }
            Request::InstallForMesh => {}
            Request::JoinMesh(membership) => self.join_mesh(&membership)?,
            // An engine joins as a new host by itself.
            Request::CheckAdmission if has_engine() => {}
            Request::CheckAdmission => return Ok(json!(host::admission::check().await?)),
            Request::AdmitToMesh(containers) => {
                host::admission::admit(&containers, progress).await?
            }
            Request::StartContainer(name) => host::admission::start(&name).await?,
            Request::CheckLeaving if has_engine() => {
                engine_in_mesh::check_leaving(&(self.mesh_settings)()?, false).await?;
            }
            Request::CheckLeaving => beside_docker::check_removal(false).await?,
            Request::LeaveMesh { force } => {
                self.lock()?;
                if has_engine() {
                    engine_in_mesh::leave(&(self.mesh_settings)()?, force, progress).await?;
                    progress(
                        "it is in no mesh now. The engine stays: pontoon install --undo removes it"
                            .into(),
                    );
                } else {
                    beside_docker::remove(force, progress).await?;
                    progress("it runs plain Docker again".into());
                }
            }
            Request::Keep => self.is_pending = false,
            Request::Undo => self.undo().await?,
            Request::Release => return Ok(running_release().await?.into()),
            Request::Inspect => return Ok(json!(self.inspect().await?)),
            Request::Upgrade => self.upgrade().await?,
            Request::CheckSettings(changes) => {
                self.check_restart().await?;
                return Ok((self.plan_settings)(&changes)?.is_some().into());
            }
            Request::ChangeSettings(changes) => {
                if let Some(edit) = (self.plan_settings)(&changes)? {
                    self.is_pending = true;
                    self.has_changed_settings = true;
                    self.journal.apply(&edit.steps())?;
                }
            }
            Request::CheckRemoval => {
                self.lock()?;
                self.plan_removal()?;
            }
            Request::Remove => Journal::new(progress).apply(&self.plan_removal()?)?,
            Request::UpgradePackage { format, length } => {
                let bytes = read_input(length)?;
                let file = format!("./new.{format}");
                std::fs::write(&file, bytes).context("cannot write the package")?;
                progress("install the new package".into());
                packages::upgrade_own(&file)?;
            }
        }
        Ok(Value::Null)
    }

    /// Locks a folder that is there anyway, so that no file stays behind.
    fn lock(&mut self) -> Result<()> {
        if self.lock.is_none() {
            let dir = File::open("/usr/local")?;
            ensure!(
                dir.try_lock().is_ok(),
                "another pontoon node command works on this host, or it is named twice"
            );
            self.lock = Some(dir);
        }
        Ok(())
    }

    async fn install(&mut self) -> Result<()> {
        const MIGRATE: &str = "this host has Docker, and is left alone: run pontoon install and pontoon migrate on it";
        self.lock()?;
        // A request would make systemd start an engine that is stopped.
        ensure!(!host::has_docker(), MIGRATE);
        self.is_pending = true;
        if let Ok(reply) = ask(ApiCall::new("GET", "/info")).await {
            // A reply that cannot be decoded is from another engine.
            let info: Info = from_reply(&reply).unwrap_or_default();
            let running = release(&info.server_version);
            host::check_peer(&running.context("another engine answers on Docker's socket")?)?;
            if info.swarm.local_node_state == "inactive" {
                check(|_| true).await?;
                self.journal.apply(host::plan_user().as_slice())?;
            }
            return Ok(());
        }
        ensure!(
            !host::has_unit(),
            "Pontoon is installed, but does not answer: see systemctl status pontoon"
        );
        let steps = host::plan(&self.manual, self.runc.as_deref())?;
        progress("check the host".into());
        check(|name| name != "programs" && name != "daemon").await?;
        self.journal.apply(&steps)?;
        self.was_empty = check_unused().await.is_ok();
        check(|name| name == "programs").await
    }

    async fn check_mesh(&mut self, may_install: bool) -> Result<Option<Membership>> {
        self.lock()?;
        let is_installed = has_engine();
        self.is_mesh_for_engine = is_installed || (may_install && !host::has_docker());
        let mut membership = None;
        if is_installed {
            membership = engine_in_mesh::check(&(self.mesh_settings)()?).await?;
        } else if self.is_mesh_for_engine {
            host::plan(&self.manual, self.runc.as_deref())?;
            (self.mesh_settings)()?.check_is_new()?;
        } else {
            membership = beside_docker::check().await?;
        }
        check(|name| name == "kernel").await?;
        Ok(membership)
    }

    fn join_mesh(&mut self, membership: &Membership) -> Result<()> {
        if !self.is_mesh_for_engine {
            self.has_added_service = !beside_docker::is_installed();
            self.is_pending = self.has_added_service;
            return beside_docker::join(membership, progress);
        }
        let settings = (self.mesh_settings)()?;
        if !settings.hosts.is_empty() {
            let hosts = settings.hosts.join(", ");
            progress(format!(
                "it is in the mesh already, and goes on connecting to {hosts}"
            ));
            return Ok(());
        }
        let steps = engine_in_mesh::plan_joining(&settings, membership)?;
        self.is_pending = true;
        let (_, journal) = self.mesh_change.insert((settings, Journal::new(progress)));
        journal.apply(&steps)
    }

    fn plan_removal(&self) -> Result<Vec<Step>> {
        if packages::own_format().is_some() {
            packages::remove_own(true)?;
            return Ok(vec![Step::RemoveOwnPackage]);
        }
        host::plan_removal(&self.manual)
    }

    /// Puts the former program back if the new one does not start. A release refuses newer formats without changing anything, so
    /// trying it shows whether it can still open the data.
    async fn upgrade(&self) -> Result<()> {
        if beside_docker::is_installed() {
            return beside_docker::upgrade(progress);
        }
        let mut steps = host::plan(&self.manual, self.runc.as_deref())?;
        // It could not be taken back.
        steps.retain(|step| !matches!(step, Step::CorrectRunc { .. }));
        let mut journal = Journal::new(progress);
        let Err(error) = journal.apply(&steps) else {
            return Ok(());
        };
        let restored = journal
            .undo()
            .and_then(|()| journal.apply(&[Step::Restart]));
        if restored.is_ok()
            && info()
                .await
                .is_ok_and(|info| info.swarm.local_node_state != "error")
        {
            bail!("{error:#}\nThe previous binary runs again");
        }
        // The first error is the one that counts.
        let _ = journal.apply(&steps);
        bail!("{error:#}\nThe previous binary does not start either, so the new one stays")
    }

    /// Only a program of the daemon's own release can tell which settings that accepts.
    async fn check_restart(&mut self) -> Result<()> {
        self.lock()?;
        let running = running_release().await?;
        ensure!(
            running == env!("CARGO_PKG_VERSION"),
            "it runs Pontoon {running}: use that release's binary, or run pontoon node upgrade first"
        );
        ensure!(host::is_running(), NO_SERVICE);
        host::check_restart()
    }

    async fn inspect(&mut self) -> Result<Installed> {
        self.lock()?;
        if beside_docker::is_installed() {
            beside_docker::check().await?;
            if beside_docker::is_current()? {
                return Ok(Installed::Current);
            }
            return Ok(Installed::Program);
        }
        let running = running_release().await?;
        host::refuse_downgrade(&running)?;
        host::check_peer(&running)?;
        ensure!(host::is_running(), NO_SERVICE);
        if host::runs_this_program(host::SERVICE) {
            return Ok(Installed::Current);
        }
        host::check_restart()?;
        if let Some(format) = packages::own_format() {
            return Ok(Installed::Package {
                format: format.into(),
            });
        }
        host::plan(&self.manual, self.runc.as_deref())?;
        Ok(Installed::Program)
    }

    async fn undo(&mut self) -> Result<()> {
        self.is_pending = false;
        if std::mem::take(&mut self.has_changed_settings) {
            self.journal.undo()?;
            return self.journal.apply(&[Step::Restart]);
        }
        if std::mem::take(&mut self.has_added_service) {
            return beside_docker::remove(false, progress).await;
        }
        if let Some((settings, mut journal)) = self.mesh_change.take() {
            engine_in_mesh::take_back(&settings, &mut journal, progress).await?;
        }
        if self.was_empty {
            check_unused().await.context("Pontoon stays on this host")?;
        }
        if std::mem::take(&mut self.has_joined) {
            // This fails if the host has not become a node.
            let _ = ask(ApiCall::new("POST", "/swarm/leave?force=1")).await;
        }
        self.journal.undo()
    }
}

/// A row of `pontoon doctor --format=json`.
#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Finding {
    check: String,
    state: String,
    text: String,
    advice: String,
}

/// Runs `pontoon doctor`, and fails if one of the chosen checks finds a problem.
async fn check(is_chosen: fn(&str) -> bool) -> Result<()> {
    let output = call(OWN_PROGRAM, &["doctor", "--format=json"])
        .output()
        .await?;
    let findings: Vec<Finding> = serde_json::from_slice(&output.stdout).with_context(|| {
        format!(
            "pontoon doctor has failed: {}",
            String::from_utf8_lossy(&output.stderr)
        )
    })?;
    let mut problems = Vec::new();
    for finding in findings {
        let line = format!(
            "{}: {} (what to do: {})",
            finding.check, finding.text, finding.advice
        );
        match finding.state.as_str() {
            _ if !is_chosen(&finding.check) => {}
            "problem" => problems.push(line),
            "warning" => progress(format!("warning: {line}")),
            _ => {}
        }
    }
    if !problems.is_empty() {
        bail!(
            "pontoon doctor has found a problem:\n{}",
            problems.join("\n")
        );
    }
    Ok(())
}

/// Reads the bytes behind a request. What stayed in the pipe would be taken for requests.
fn read_input(length: u64) -> Result<Vec<u8>> {
    let mut bytes = Vec::new();
    io::stdin().take(length).read_to_end(&mut bytes)?;
    ensure!(bytes.len() as u64 == length, "the file is incomplete");
    Ok(bytes)
}

fn wants_runc(digest: &str) -> bool {
    if packages::own_format().is_some() {
        return false;
    }
    let present = engine::own_runc().and_then(|path| std::fs::read(path).ok());
    present.is_none_or(|bytes| hex::encode(Sha256::digest(bytes)) != digest)
}
