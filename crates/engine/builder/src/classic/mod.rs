//! The classic builder: buildah runs the Dockerfile, with the engine's networks and images.
//!
//! ```text
//!  context (tar) ─► unpack ─► which images does the Dockerfile need?        dockerfile
//!                                │ those that the build cache lacks: docker save ─► buildah pull
//!                                ▼
//!                             buildah build ─► RUN in a sandbox             buildah, arguments
//!                                │         └─► messages for the client      output
//!                                ▼
//!                             buildah push ─► docker load, docker tag
//! ```

mod arguments;
mod buildah;
mod context;
mod dockerfile;
mod images;
mod output;

use std::sync::Arc;

use engine::toolkit::files::{self, TempFolder};
use engine::toolkit::{Doing, ImageStore, Sandbox, blocking};
use engine::{Chunks, Engine, Progress, StdStream};
use engine_types::container::HealthConfig;
use engine_types::{Error, Result};
use image_name::Reference;
use registry::Platform;
use serde_json::Value;
use tokio::sync::{RwLock, mpsc};

use self::arguments::arguments;
use self::buildah::Buildah;
use self::context::read_context;
use self::dockerfile::{Health, Outline, for_buildah, outline};
pub(crate) use self::output::stream;
use self::output::{Steps, keep_end};
use crate::cache::Cache;
use crate::confinement::Confinement;
use crate::options::BuildOptions;

/// The whole cache is removed after the build that made it larger than this many bytes.
const CACHE_LIMIT: u64 = 20 << 30;

pub(crate) struct Classic {
    engine: Engine,
    pub cache: Cache,
    /// Held for reading while an image is built, and for writing while the cache is cleaned up.
    cache_lock: RwLock<()>,
}

struct Build {
    engine: Engine,
    images: ImageStore,
    options: BuildOptions,
    tags: Vec<Reference>,
    buildah: Buildah,
    /// Holds the context and everything else that only this build needs.
    dir: Arc<TempFolder>,
    messages: mpsc::Sender<Result<Value>>,
}

impl Classic {
    pub fn new(engine: &Engine) -> Self {
        Self {
            engine: engine.clone(),
            cache: Cache::new(&engine.config(), "build", "the classic builder's cache"),
            cache_lock: RwLock::default(),
        }
    }

    /// Starts a build in the background.
    pub fn build(self: Arc<Self>, context: Chunks, options: BuildOptions) -> Result<Progress> {
        check_platform(&options.platform)?;
        let buildah = Buildah::find(&self.cache)?;
        let tags = options.tags.iter();
        let tags = tags
            .map(|tag| Reference::parse(tag))
            .collect::<Result<Vec<_>>>()?;
        let dir = TempFolder::new(self.engine.temp_dir(), "build-")
            .doing("create a directory for the build")?;
        let (messages, progress) = mpsc::channel(16);
        let build = Build {
            engine: self.engine.clone(),
            images: ImageStore::new(&self.engine),
            options,
            tags,
            buildah,
            dir: Arc::new(dir),
            messages,
        };
        boxed::spawn(self.run_and_clean_up(build, context));
        Ok(progress)
    }

    async fn run_and_clean_up(self: Arc<Self>, build: Build, context: Chunks) {
        let cache_in_use = self.cache_lock.read().await;
        let result = match self.cache.open().await {
            Ok(()) => build.run(context).await,
            Err(error) => Err(error),
        };
        let messages = build.messages.clone();
        let killed = messages.is_closed();
        // Dropping the build removes its context, which may be large.
        if let Err(error) = tokio::task::spawn_blocking(move || drop(build)).await {
            tracing::warn!(%error, "failed to remove a build's directory");
        }
        drop(cache_in_use);
        // The client sees the end only now, when nothing of the build is left.
        let last = match result {
            Ok(mut last) => {
                last.retain(|message| message["stream"] != "");
                last.into_iter().map(Ok).collect()
            }
            Err(error) => vec![Err(error)],
        };
        for message in last {
            // Sending fails if the client has gone.
            let _ = messages.send(message).await;
        }
        drop(messages);
        self.tidy_cache(killed).await;
    }

    /// Prunes the cache, unless a build runs.
    pub async fn prune(&self, until: Option<i64>, keep: u64) -> Result<u64> {
        let Ok(_no_builds) = self.cache_lock.try_write() else {
            return Ok(0);
        };
        self.cache.prune(until, keep).await
    }

    /// Removes the remains of a build that was `killed`, and the whole cache if it is too large.
    /// Syncs the cache. Does nothing while another build runs.
    pub async fn tidy_cache(&self, killed: bool) {
        let Ok(buildah) = Buildah::find(&self.cache) else {
            return;
        };
        let store = self.cache.store.clone();
        if !store.exists() {
            return;
        }
        if let Ok(_no_builds) = self.cache_lock.try_write() {
            let remove_remains = async {
                self.cache.open().await?;
                buildah.run(self.engine.temp_dir(), &["rm", "--all"]).await
            };
            if killed && let Err(error) = remove_remains.await {
                tracing::warn!(%error, "failed to clean up after a killed build");
            }
            self.cache.close().await;
        }
        let size = blocking(move || Ok(files::size(&store))).await;
        if size.is_ok_and(|size| size > CACHE_LIMIT)
            && let Err(error) = self.prune(None, 0).await
        {
            tracing::warn!(%error, "failed to remove the build cache");
        }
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
        let sandbox = Sandbox::create(&self.engine, "build-", &self.options.host).await?;
        let result = tokio::select! {
            result = self.build(&text, outline, &sandbox) => result,
            () = self.messages.closed() => Err(Error::system("the client has ended the build")),
        };
        sandbox.remove().await;
        result
    }

    async fn build(&self, text: &str, outline: Outline, sandbox: &Sandbox) -> Result<Vec<Value>> {
        let mut ids = Vec::new();
        for image in &outline.images {
            ids.push(self.image_id(&image.name).await?);
        }
        // As in Docker, images that are not here are no error.
        let cached: Vec<String> = self
            .options
            .cache_from
            .iter()
            .filter_map(|name| self.images.find(name).ok())
            .collect();
        let no_cache = cached.is_empty() && !self.options.cache_from.is_empty();
        let needed = ids.iter().cloned().chain(cached).collect();
        self.give_images(needed).await?;
        let hex: Vec<String> = ids.iter().map(|id| id.replace("sha256:", "")).collect();
        let file = self.dir.path().join("Dockerfile");
        let text = for_buildah(text, &outline, &hex);
        std::fs::write(&file, text).doing("write the Dockerfile")?;

        let health = match outline.health {
            Health::Own(start_interval) => HealthConfig {
                start_interval,
                ..HealthConfig::default()
            },
            Health::OfImage(number) => self.images.health_check(&ids[number])?.unwrap_or_default(),
        };

        let names = outline.images.into_iter().map(|image| image.name);
        let mut names: Vec<(String, String)> = hex.into_iter().zip(names).collect();
        let context = self.dir.path().join("context").display().to_string();
        names.push((context, "the build context".to_owned()));
        let mut steps = Steps::new(outline.steps, names);
        let mut hidden = String::new();
        let dir = self.dir.path();
        let confinement =
            Confinement::new(&self.engine, sandbox, self.options.host.clone()).await?;
        let help = self.buildah.run(dir, &["build", "--help"]).await?;
        let arguments = arguments(&self.options, no_cache, dir, sandbox, &confinement, &help)?;
        let mut running = self.buildah.start(dir, &arguments)?;
        while let Some((stream, piece)) = running.read().await? {
            let text = match stream {
                StdStream::Stderr => steps.push_error(&piece),
                _ => steps.push(&piece),
            };
            if self.options.quiet {
                keep_end(&mut hidden, &text);
            } else {
                self.say(&text).await;
            }
        }
        let rest = steps.finish();
        if !running.succeeded().await? {
            return Ok(vec![stream(&(hidden + &rest)), steps.error()]);
        }
        if !self.options.quiet {
            self.say(&(rest + &steps.held_back())).await;
        }
        self.take_image(health).await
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
