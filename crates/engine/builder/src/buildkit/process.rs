//! The process `buildkitd`. It runs on the host; its steps are confined, and share one sandbox in the default network.

use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::sync::Arc;
use std::time::Duration;

use buildkit::Daemon;
use engine_types::container::HostConfig;
use engine_types::{Error, Result};
use tokio::io::{AsyncBufReadExt as _, AsyncReadExt as _, BufReader};
use tokio::net::UnixStream;
use tokio::process::{Child, ChildStderr};

use super::settings;
use crate::build::confinement::{BUILD_STEP_VARIABLE, Confinement, own_program};
use crate::build::isolated::isolated;
use crate::engine::Engine;
use crate::error::Doing;
use crate::files::directory::{remove_dir, set_mode};
use crate::files::root::Root;
use crate::image::reference::repository;
use crate::runtime::programs::find_program;
use crate::state::builder::{Buildkitd, Sandbox};

/// The official image. Its `buildkitd` is linked statically, and so runs on any host.
const IMAGE: &str = "moby/buildkit:v0.32.2";
const START_TIMEOUT: Duration = Duration::from_secs(60);
const LINE_LIMIT: u64 = 4 << 10;

impl Buildkitd {
    /// The name of its folder in the data root and in the exec root.
    pub const FOLDER: &str = "buildkitd";

    pub async fn start(engine: &Engine) -> Result<Self> {
        let program = find(engine).await.map_err(|error| {
            Error::unavailable(format!(
                "this build needs BuildKit, and the engine cannot get it ({error}): install the program buildkitd on the \
                 engine's host, let it pull {IMAGE}, or use the classic builder with DOCKER_BUILDKIT=0"
            ))
        })?;
        let sandbox = Sandbox::create(engine, &HostConfig::default()).await?;
        match spawn(engine, &program, &sandbox).await {
            Ok((child, daemon)) => Ok(Self {
                daemon,
                child,
                sandbox,
            }),
            Err(error) => {
                sandbox.remove(engine).await;
                Err(error)
            }
        }
    }

    pub fn has_ended(&mut self) -> bool {
        !matches!(self.child.try_wait(), Ok(None))
    }

    pub async fn stop_if_idle(slot: &mut Option<Self>, engine: &Engine) {
        if let Some(idle) = slot.take_if(|process| Arc::strong_count(&process.daemon) == 1) {
            idle.stop(engine).await;
        }
    }

    /// Its databases need no orderly end, and its mounts and steps end with it.
    pub async fn stop(mut self, engine: &Engine) {
        if !self.has_ended()
            && let Err(error) = self.child.kill().await
        {
            tracing::warn!(%error, "failed to stop buildkitd");
        }
        self.sandbox.remove(engine).await;
    }
}

/// The host's program, or else the one in the official image.
async fn find(engine: &Engine) -> Result<PathBuf> {
    if let Some(program) = find_program("buildkitd") {
        return Ok(program);
    }
    let images = &engine.inner.images;
    // The program runs as root, so an image that was only loaded or tagged with this name will not do.
    let pulled = || {
        let image = images.find(IMAGE).ok()?;
        let digests = images.digests(&image.id);
        digests
            .iter()
            .any(|name| repository(name) == repository(IMAGE))
            .then_some(image)
    };
    if pulled().is_none() {
        tracing::info!(image = IMAGE, "pulling BuildKit");
        let mut lines = engine.image_pull(IMAGE, "", "").await?;
        while let Some(line) = lines.recv().await {
            line?;
        }
    }
    let image = pulled().ok_or_else(|| Error::not_found(format!("{IMAGE} was removed")))?;
    let path = Path::new("usr/bin/buildkitd");
    let layers = images.layers.stack(&image.parsed()?.rootfs.diff_ids);
    let find = |layer: &PathBuf| {
        let real = Root::open(layer).ok()?.real_path(path).ok()?;
        Some(layer.join(real.strip_prefix("/").ok()?))
    };
    let found = layers.iter().find_map(find);
    found.ok_or_else(|| Error::not_found(format!("{IMAGE} has no /{}", path.display())))
}

async fn spawn(engine: &Engine, program: &Path, sandbox: &Sandbox) -> Result<(Child, Arc<Daemon>)> {
    let (inner, what) = (&engine.inner, "start buildkitd");
    let config = inner.runtimes.config.load_full();
    let [root, run] =
        [&inner.config.data_root, &inner.config.exec_root].map(|dir| dir.join(Buildkitd::FOLDER));
    remove_dir(&run);
    for dir in [&root, &run] {
        std::fs::create_dir_all(dir).doing(format!("create {}", dir.display()))?;
        set_mode(dir, 0o700)?;
    }
    let runtime = inner.runtimes.binary("")?;
    let confinement = Confinement::new(
        runtime,
        sandbox.netns.clone(),
        &HostConfig::default(),
        &config.defaults,
    )?;
    let confinement = confinement
        .for_buildkit(sandbox.file("resolv.conf"))
        .save(&run)?;
    let (file, socket) = (run.join("buildkitd.toml"), run.join("api.sock"));
    let gateway = inner.networks.host_gateway().into_iter().next();
    let text = settings::text(
        &config.registries,
        &own_program()?,
        &sandbox.cgroup,
        gateway,
    );
    std::fs::write(&file, text).doing(what)?;
    let mut command = isolated(program);
    command.arg("--config").arg(&file).arg("--root").arg(&root);
    command.arg(format!("--addr=unix://{}", socket.display()));
    command.arg("--otel-socket-path").arg(run.join("otel.sock"));
    command
        .env(BUILD_STEP_VARIABLE, confinement)
        .env_remove("NOTIFY_SOCKET");
    let proxies = &config.registries.proxies;
    command.envs([
        ("HTTP_PROXY", &proxies.http),
        ("HTTPS_PROXY", &proxies.https),
        ("NO_PROXY", &proxies.no_proxy),
    ]);
    let mut child = command.stdout(Stdio::null()).spawn().doing(what)?;
    let mut log = tokio::spawn(log(child.stderr.take()));
    let connect = async {
        loop {
            match UnixStream::connect(&socket).await {
                Ok(stream) => return stream,
                Err(_) => tokio::time::sleep(Duration::from_millis(20)).await,
            }
        }
    };
    let stream = tokio::select! {
        stream = tokio::time::timeout(START_TIMEOUT, connect) => stream.doing(what)?,
        last = &mut log => {
            let last = last.unwrap_or_default();
            return Err(Error::system(format!("{} has ended at its start: {last}", program.display())));
        }
    };
    tracing::info!(program = %program.display(), "started BuildKit");
    Ok((child, Daemon::new(stream, Box::new(engine.clone())).await?))
}

/// Logs the output until it ends. Returns its last line.
async fn log(output: Option<ChildStderr>) -> String {
    let (Some(mut output), mut last) = (output.map(BufReader::new), String::new()) else {
        return String::new();
    };
    loop {
        let mut line = Vec::new();
        let read = (&mut output)
            .take(LINE_LIMIT)
            .read_until(b'\n', &mut line)
            .await;
        if !read.is_ok_and(|length| length > 0) {
            return last;
        }
        if !line.trim_ascii().is_empty() {
            last = String::from_utf8_lossy(line.trim_ascii()).into_owned();
            tracing::debug!(line = last, "buildkitd");
        }
    }
}
