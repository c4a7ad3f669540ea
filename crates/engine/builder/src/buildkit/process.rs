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
const IMAGE: &str = "moby/buildkit:v0.35.1";
/// The digest of that image's index, which fixes the image of each architecture. `docker buildx
/// imagetools inspect` prints it. The program runs as root, and a mirror may answer a tag with
/// anything.
const DIGEST: &str = "sha256:baf6138eb8c37644800c7c913fba051e840ebb9ba13eaf92d92ef9a1712d0b4c";
/// Replaces `DIGEST`, for tests.
const DIGEST_VARIABLE: &str = "PONTOON_BUILDKIT_DIGEST";
/// The last `git` on BuildKit's `PATH`. If `git version` fails, a build from a repository says only
/// "unknown scheme git".
const MISSING_GIT: &str = r#"#!/bin/sh
[ "$1" != version ] || exit 0
echo "this build needs the program git on the engine's host: install the package git" >&2
exit 127
"#;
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
                 engine's host, let it pull {IMAGE}@{DIGEST}, or use the classic builder with DOCKER_BUILDKIT=0"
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
    let digest = std::env::var(DIGEST_VARIABLE).unwrap_or_else(|_| DIGEST.to_owned());
    let pinned = format!("{IMAGE}@{digest}");
    if images.find(&pinned).is_err() {
        tracing::info!(image = pinned, "pulling BuildKit");
        let mut lines = engine.image_pull(&pinned, "", "").await?;
        while let Some(line) = lines.recv().await {
            line?;
        }
        // `docker image prune` would remove an image without a tag.
        engine.image_tag(&pinned, IMAGE).await?;
    }
    let id = images.find(&pinned)?;
    let path = Path::new("usr/bin/buildkitd");
    let layers = images.layer_folders(&id)?;
    let find = |layer: &PathBuf| {
        let real = Root::open(layer).ok()?.real_path(path).ok()?;
        Some(layer.join(real.strip_prefix("/").ok()?))
    };
    let found = layers.iter().find_map(find);
    found.ok_or_else(|| Error::not_found(format!("{IMAGE} has no /{}", path.display())))
}

/// Returns the `PATH` on which `buildkitd` looks for `git` and `xz`.
fn search_path(cache: &Cache) -> Result<String> {
    if find_program("xz").is_none() {
        tracing::warn!(
            "xz is missing, so BuildKit's ADD does not unpack .tar.xz files: install xz-utils or xz"
        );
    }
    // The exec root may be mounted with noexec.
    let dir = cache.store.join("fallback-bin");
    let what = "start buildkitd";
    std::fs::create_dir_all(&dir).doing(what)?;
    std::fs::write(dir.join("git"), MISSING_GIT).doing(what)?;
    set_mode(&dir.join("git"), 0o700)?;
    let path = std::env::var("PATH").unwrap_or_else(|_| "/usr/bin:/bin".to_owned());
    Ok(format!("{path}:{}", dir.display()))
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
        .env("PATH", search_path(cache)?)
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
    let mut log = boxed::spawn(log(child.stderr.take()));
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
