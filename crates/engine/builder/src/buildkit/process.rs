//! The process `buildkitd`. It runs on the host; its steps are confined, and share one sandbox in
//! the default network.

use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::sync::Arc;
use std::time::Duration;

use buildkit::Daemon;
use engine::toolkit::files::{Root, remove_dir, set_mode};
use engine::toolkit::{Doing, ImageStore, Sandbox};
use engine::{Engine, find_program};
use engine_types::container::HostConfig;
use engine_types::{Error, Result};
use tokio::io::{AsyncBufReadExt as _, AsyncReadExt as _, BufReader};
use tokio::net::UnixStream;
use tokio::process::{Child, ChildStderr, Command};

use super::images::ImageSource;
use super::settings;
use crate::cache::Cache;
use crate::confinement::{BUILD_STEP_VARIABLE, Confinement, own_program};
use crate::isolated::isolated;

/// The official image. Its `buildkitd` is linked statically, and so runs on any host.
const IMAGE: &str = "moby/buildkit:v0.32.2";
const START_TIMEOUT: Duration = Duration::from_secs(60);
const LINE_LIMIT: u64 = 4 << 10;

pub(super) struct Buildkitd {
    pub daemon: Arc<Daemon>,
    child: Child,
    sandbox: Sandbox,
}

impl Buildkitd {
    pub async fn start(engine: &Engine, cache: &Cache) -> Result<Self> {
        let program = find(engine).await.map_err(|error| {
            Error::unavailable(format!(
                "this build needs BuildKit, and the engine cannot get it ({error}): install the program buildkitd on the \
                 engine's host, let it pull {IMAGE}, or use the classic builder with DOCKER_BUILDKIT=0"
            ))
        })?;
        let sandbox = Sandbox::create(engine, "build-", &HostConfig::default()).await?;
        match spawn(engine, cache, &program, &sandbox).await {
            Ok((child, daemon)) => Ok(Self {
                daemon,
                child,
                sandbox,
            }),
            Err(error) => {
                sandbox.remove().await;
                Err(error)
            }
        }
    }

    pub fn has_ended(&mut self) -> bool {
        !matches!(self.child.try_wait(), Ok(None))
    }

    /// Kills the process. Its databases need no orderly end, and its mounts and steps end with it.
    pub async fn stop(mut self) {
        if !self.has_ended()
            && let Err(error) = self.child.kill().await
        {
            tracing::warn!(%error, "failed to stop buildkitd");
        }
        self.sandbox.remove().await;
    }
}

/// Finds the host's program, or else the one in the official image.
async fn find(engine: &Engine) -> Result<PathBuf> {
    if let Some(program) = find_program("buildkitd") {
        return Ok(program);
    }
    let images = ImageStore::new(engine);
    // The program runs as root, so an image that was only loaded or tagged with this name will not
    // do.
    if images.find_pulled(IMAGE).is_none() {
        tracing::info!(image = IMAGE, "pulling BuildKit");
        let mut lines = engine.image_pull(IMAGE, "", "").await?;
        while let Some(line) = lines.recv().await {
            line?;
        }
    }
    let id = images
        .find_pulled(IMAGE)
        .ok_or_else(|| Error::not_found(format!("{IMAGE} was removed")))?;
    let path = Path::new("usr/bin/buildkitd");
    let layers = images.layer_folders(&id)?;
    let find = |layer: &PathBuf| {
        let real = Root::open(layer).ok()?.real_path(path).ok()?;
        Some(layer.join(real.strip_prefix("/").ok()?))
    };
    let found = layers.iter().find_map(find);
    found.ok_or_else(|| Error::not_found(format!("{IMAGE} has no /{}", path.display())))
}

/// Writes the settings of `buildkitd`, and returns the command that uses them.
async fn prepare(
    engine: &Engine,
    cache: &Cache,
    program: &Path,
    sandbox: &Sandbox,
) -> Result<Command> {
    let config = engine.config();
    remove_dir(&cache.state);
    for dir in [&cache.store, &cache.state] {
        std::fs::create_dir_all(dir).doing(format!("create {}", dir.display()))?;
        set_mode(dir, 0o700)?;
    }
    let confinement = Confinement::new(engine, sandbox, HostConfig::default())
        .await?
        .for_buildkit(sandbox.file("resolv.conf"))
        .save(&cache.state)?;
    let file = cache.state.join("buildkitd.toml");
    let gateway = engine.host_gateway().first().copied();
    let text = settings::text(
        &config.registries,
        &own_program()?,
        sandbox.cgroup(),
        gateway,
    );
    std::fs::write(&file, text).doing("start buildkitd")?;
    let mut command = isolated(program);
    command.arg("--config").arg(&file);
    command.arg("--root").arg(&cache.store);
    command
        .arg("--otel-socket-path")
        .arg(cache.state.join("otel.sock"));
    command
        .env(BUILD_STEP_VARIABLE, confinement)
        .env_remove("NOTIFY_SOCKET");
    let proxies = &config.registries.proxies;
    command.envs([
        ("HTTP_PROXY", &proxies.http),
        ("HTTPS_PROXY", &proxies.https),
        ("NO_PROXY", &proxies.no_proxy),
    ]);
    Ok(command)
}

/// Starts `buildkitd`, and connects to it.
async fn spawn(
    engine: &Engine,
    cache: &Cache,
    program: &Path,
    sandbox: &Sandbox,
) -> Result<(Child, Arc<Daemon>)> {
    let what = "start buildkitd";
    let socket = cache.state.join("api.sock");
    let mut command = prepare(engine, cache, program, sandbox).await?;
    command.arg(format!("--addr=unix://{}", socket.display()));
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
    let daemon = Daemon::new(stream, Box::new(ImageSource(engine.clone()))).await?;
    Ok((child, daemon))
}

/// Logs the output until it ends. Returns its last line.
async fn log(output: Option<ChildStderr>) -> String {
    let mut last = String::new();
    let Some(mut output) = output.map(BufReader::new) else {
        return last;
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
