//! `docker build`. BuildKit has the module `buildkit`; the others are the classic builder.
//!
//! There, the program buildah runs the Dockerfile, in a network of this engine and with this engine's images.
//!
//! ```text
//!  context (tar) ─► unpack ─► which images does the Dockerfile need?        dockerfile
//!                                │ those that the build cache lacks: docker save ─► buildah pull
//!                                ▼
//!                             buildah build ─► RUN in a sandbox             buildah, sandbox, confinement
//!                                │         └─► messages for the client      output
//!                                ▼
//!                             buildah push ─► docker load, docker tag
//! ```

mod buildah;
#[path = "../buildkit/mod.rs"]
mod buildkit;
#[path = "../cache.rs"]
mod cache;
#[path = "../confinement.rs"]
mod confinement;
mod context;
mod dockerfile;
mod images;
#[path = "../isolated.rs"]
mod isolated;
#[path = "../options.rs"]
mod options;
mod output;
#[path = "../../../engine/src/toolkit/sandbox.rs"]
mod sandbox;

use std::sync::Arc;

use engine_types::{Error, Result};
use registry::Platform;
use serde_json::Value;
use tokio::sync::mpsc;

use self::buildah::Buildah;
pub use self::buildkit::BuildkitOptions;
use self::confinement::Confinement;
pub use self::confinement::{build_step, run_build_step};
use self::context::read_context;
use self::dockerfile::{Health, Outline, for_buildah, outline};
pub use self::options::BuildOptions;
use self::output::{Steps, keep_end, stream};
use crate::archive::chunks::Chunks;
use crate::engine::Engine;
use crate::error::{Doing, blocking};
use crate::files::directory::TempFolder;
use crate::image::reference::Reference;
use crate::image::transfer::Progress;
use crate::state::builder::Sandbox;
use crate::streams::StdStream;

struct Build {
    engine: Engine,
    options: BuildOptions,
    tags: Vec<Reference>,
    buildah: Buildah,
    /// Holds the context and everything else that only this build needs.
    dir: Arc<TempFolder>,
    messages: mpsc::Sender<Result<Value>>,
}

impl Engine {
    /// Builds an image from a context, which is a tar. The build ends when the returned messages are dropped.
    pub async fn build(&self, context: Chunks, options: BuildOptions) -> Result<Progress> {
        check_platform(&options.platform)?;
        let buildah = Buildah::find(&self.inner.config)?;
        let tags = options.tags.iter();
        let tags = tags
            .map(|tag| Reference::parse(tag))
            .collect::<Result<Vec<_>>>()?;
        let dir =
            TempFolder::new(&self.inner.tmp, "build-").doing("create a directory for the build")?;
        let (messages, progress) = mpsc::channel(16);
        let build = Build {
            engine: self.clone(),
            options,
            tags,
            buildah,
            dir: Arc::new(dir),
            messages,
        };
        tokio::spawn(async move {
            let engine = build.engine.clone();
            let running = engine.inner.builds.read().await;
            let result = build.run(context).await;
            let messages = build.messages.clone();
            let killed = messages.is_closed();
            // The context may be large.
            let removed = blocking(move || {
                drop(build);
                Ok(())
            });
            if let Err(error) = removed.await {
                tracing::warn!(%error, "failed to remove a build's directory");
            }
            drop(running);
            // The client sees the end only now: nothing of the build is left. If it has gone, this fails.
            let last = match result {
                Ok(last) => {
                    let last = last.into_iter().filter(|message| message["stream"] != "");
                    last.map(Ok).collect()
                }
                Err(error) => vec![Err(error)],
            };
            for message in last {
                let _ = messages.send(message).await;
            }
            drop(messages);
            engine.tidy_build_cache(killed).await;
        });
        Ok(progress)
    }
}

impl Build {
    /// Returns the last messages for the client.
    async fn run(&self, context: Chunks) -> Result<Vec<Value>> {
        let dir = self.dir.clone();
        let dockerfile = match self.options.dockerfile.as_str() {
            "" => "Dockerfile".to_owned(),
            path => path.to_owned(),
        };
        let text = blocking(move || read_context(dir.path(), context, &dockerfile)).await?;
        let outline = outline(&text, &self.options.args, &self.options.target)?;
        let sandbox = Sandbox::create(&self.engine, &self.options.host).await?;
        let result = tokio::select! {
            result = self.build(&text, outline, &sandbox) => result,
            () = self.messages.closed() => Err(Error::system("the client has ended the build")),
        };
        sandbox.remove(&self.engine).await;
        result
    }

    async fn build(&self, text: &str, outline: Outline, sandbox: &Sandbox) -> Result<Vec<Value>> {
        let mut ids = Vec::new();
        for image in &outline.images {
            ids.push(self.image_id(&image.name).await?);
        }
        // As in Docker, images that are not here are no error.
        let images = &self.engine.inner.images;
        let cached = self.options.cache_from.iter();
        let cached = cached.filter_map(|name| Some(images.find(name).ok()?.id.clone()));
        let cached: Vec<String> = cached.collect();
        let no_cache = cached.is_empty() && !self.options.cache_from.is_empty();
        let needed = ids.iter().cloned().chain(cached).collect();
        self.give_images(needed).await?;
        let hex: Vec<String> = ids.iter().map(|id| id.replace("sha256:", "")).collect();
        let file = self.dir.path().join("Dockerfile");
        let text = for_buildah(text, &outline, &hex);
        std::fs::write(&file, text).doing("write the Dockerfile")?;

        let start_interval = match outline.health {
            Health::Own(interval) => interval,
            Health::OfImage(number) => {
                let config = images.find(&ids[number])?.parsed()?.config;
                config
                    .and_then(|config| config.healthcheck)
                    .map_or(0, |check| check.start_interval)
            }
        };

        let names = outline.images.into_iter().map(|image| image.name);
        let mut names: Vec<(String, String)> = hex.into_iter().zip(names).collect();
        let context = self.dir.path().join("context").display().to_string();
        names.push((context, "the build context".to_owned()));
        let mut steps = Steps::new(outline.steps, names);
        let mut hidden = String::new();
        let mut running = self
            .buildah
            .start(self.dir.path(), &self.arguments(sandbox, no_cache)?)?;
        while let Some((stream, piece)) = running.read().await? {
            let text = match stream {
                StdStream::Stderr => steps.push_error(&piece),
                _ => steps.push(&piece),
            };
            match self.options.quiet {
                true => keep_end(&mut hidden, &text),
                false => self.say(&text).await,
            }
        }
        let rest = steps.finish();
        if !running.succeeded().await? {
            return Ok(vec![stream(&(hidden + &rest)), steps.error()]);
        }
        if !self.options.quiet {
            self.say(&rest).await;
        }
        self.take_image(start_interval).await
    }

    fn arguments(&self, sandbox: &Sandbox, no_cache: bool) -> Result<Vec<String>> {
        let (options, host) = (&self.options, &self.options.host);
        let mut arguments: Vec<String> = [
            "build",
            "--format=docker",
            "--isolation=oci",
            "--pull=never",
            "--force-rm",
            "--identity-label=false",
            "--http-proxy=false",
        ]
        .map(str::to_owned)
        .into();
        let path = |name: &str| self.dir.path().join(name).display().to_string();
        let limits = &host.resources;
        let number = |number: i64| match number {
            0 => String::new(),
            number => number.to_string(),
        };
        for (option, value) in [
            ("file", path("Dockerfile")),
            ("ignorefile", path("ignored")),
            ("iidfile", path("id")),
            ("layers", (!options.squash).to_string()),
            ("no-cache", (options.no_cache || no_cache).to_string()),
            ("squash", options.squash.to_string()),
            ("target", options.target.clone()),
            ("shm-size", number(host.shm_size)),
            ("memory", number(limits.memory)),
            ("memory-swap", number(limits.memory_swap)),
            ("cpu-shares", number(limits.cpu_shares)),
            ("cpu-period", number(limits.cpu_period)),
            ("cpu-quota", number(limits.cpu_quota)),
            ("cpuset-cpus", limits.cpuset_cpus.clone()),
            ("cpuset-mems", limits.cpuset_mems.clone()),
        ] {
            if !value.is_empty() {
                arguments.push(format!("--{option}={value}"));
            }
        }
        for (option, values) in [("build-arg", &options.args), ("label", &options.labels)] {
            arguments.extend(values.iter().map(|(k, v)| format!("--{option}={k}={v}")));
        }
        let runtimes = &self.engine.inner.runtimes;
        let defaults = &runtimes.config.load().defaults;
        let confinement =
            Confinement::new(runtimes.binary("")?, sandbox.netns.clone(), host, defaults)?;
        arguments.extend(confinement.options(self.dir.path())?);
        arguments.extend(sandbox.options());
        arguments.push(path("context"));
        Ok(arguments)
    }

    /// Sends text to the client. If the client has gone, the build ends anyway.
    async fn say(&self, text: &str) {
        if !text.is_empty() {
            let _ = self.messages.send(Ok(stream(text))).await;
        }
    }
}

/// Refuses to build for another platform than this host's.
fn check_platform(platform: &str) -> Result<()> {
    let host = Platform::host();
    if Platform::parse(platform)?.is_some_and(|wanted| wanted != host) {
        return Err(Error::invalid(format!(
            "cannot build for platform {platform}: this host runs {host}, and other platforms need BuildKit"
        )));
    }
    Ok(())
}
