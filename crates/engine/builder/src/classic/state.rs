//! The state of a build and of its present stage, and the messages to its client.

use std::sync::Arc;

use engine::Engine;
use engine::toolkit::files::{Root, TempFolder};
use engine::toolkit::syntax::{Variables, Words};
use engine::toolkit::{HeldImages, ImageStore, Step};
use engine_types::container::Config;
use engine_types::{Error, Result};
use registry::Platform;
use serde_json::{Value, json};
use tokio::sync::mpsc;

use super::args::Args;
use crate::options::BuildOptions;

/// A quiet build that fails shows this many bytes of its last output.
const QUIET_OUTPUT: usize = 1 << 20;
/// The limit for the configurations of all steps together, in bytes. The engine keeps them in memory.
const MAX_CONFIGS: usize = 64 << 20;

pub(super) struct Build {
    pub engine: Engine,
    pub images: ImageStore,
    pub held: Arc<HeldImages>,
    /// The size of the steps' configurations so far.
    pub config_bytes: usize,
    pub options: BuildOptions,
    pub messages: mpsc::Sender<Result<Value>>,
    /// The end of the output of a quiet build.
    pub quiet_output: String,
    /// Holds the context, and downloads.
    pub dir: Arc<TempFolder>,
    pub context: Arc<Root>,
    pub escape: char,
    pub args: Args,
    /// The bytes that replacing variables may still take.
    pub expansion_budget: usize,
    /// The name and the image of each finished stage.
    pub stages: Vec<(String, Option<String>)>,
    /// The exit code of the `RUN` that has failed.
    pub exit_code: Option<i64>,
}

pub(super) struct Stage {
    /// In lower case, or empty.
    pub name: String,
    /// The result so far. `None` after `FROM scratch`.
    pub image: Option<String>,
    pub platform: Platform,
    pub config: Config,
    pub author: String,
    /// A `CMD` of this stage outlasts an `ENTRYPOINT`.
    pub has_own_cmd: bool,
    /// After one step that was not in the cache, no later one of the stage is taken from there.
    pub uses_cache: bool,
    pub held: Arc<HeldImages>,
}

impl Stage {
    pub fn step(&self, command: Vec<String>) -> Step {
        Step {
            parent: self.image.clone(),
            platform: self.platform.clone(),
            command,
            author: self.author.clone(),
            config: self.config.clone(),
            held: self.held.clone(),
        }
    }

    /// A step that runs nothing. Its command only describes it, in Docker's words.
    pub fn described_step(&self, description: &[&str]) -> Step {
        let mut command = engine::toolkit::syntax::shell(&self.config);
        command.extend(description.iter().map(|word| (*word).to_owned()));
        self.step(command)
    }

    pub fn environment(&self) -> Variables {
        let pairs = self
            .config
            .env
            .iter()
            .flatten()
            .filter_map(|text| text.split_once('='));
        pairs
            .map(|(name, value)| (name.into(), value.into()))
            .collect()
    }
}

impl Build {
    /// Reads words with the variables of a stage, or else with the global arguments.
    pub fn words(&mut self, stage: Option<&Stage>) -> Words<'_> {
        let variables = match stage {
            Some(stage) => self
                .args
                .values()
                .into_iter()
                .chain(stage.environment())
                .collect(),
            None => self.args.global_values(),
        };
        Words::new(variables, self.escape, &mut self.expansion_budget)
    }

    /// Moves the stage on if the cache has the step.
    pub async fn take_from_cache(&mut self, stage: &mut Stage, step: &Step) -> Result<bool> {
        if let Some(parent) = &step.parent {
            self.held.add(parent);
            self.config_bytes += self.images.config(parent).map_or(0, |config| config.len());
        }
        if self.config_bytes > MAX_CONFIGS {
            return Err(Error::invalid(format!(
                "the configurations of the build's steps are larger than {} MiB together",
                MAX_CONFIGS >> 20
            )));
        }
        let sources = &self.options.cache_from;
        let found = if !stage.uses_cache {
            None
        } else if sources.is_empty() {
            self.images.cached(step)?
        } else {
            self.images.cached_in(step, sources).await?
        };
        stage.uses_cache = found.is_some();
        if found.is_some() {
            stage.image = found;
            self.say(" ---> Using cache\n").await;
        }
        Ok(stage.uses_cache)
    }

    pub fn check_client(&self) -> Result<()> {
        if self.messages.is_closed() {
            return Err(cancelled());
        }
        Ok(())
    }

    /// Sends text to the client. If the client has gone, the build ends anyway.
    pub async fn say(&mut self, text: &str) {
        if !self.options.quiet {
            let _ = self.messages.send(Ok(stream(text))).await;
            return;
        }
        self.quiet_output += text;
        if self.quiet_output.len() > 2 * QUIET_OUTPUT {
            let start = self
                .quiet_output
                .ceil_char_boundary(self.quiet_output.len() - QUIET_OUTPUT);
            self.quiet_output.drain(..start);
        }
    }
}

/// Waits for work that may be dropped at any point, unless the client goes first.
pub(super) async fn unless_cancelled<T>(
    messages: &mpsc::Sender<Result<Value>>,
    work: impl Future<Output = Result<T>>,
) -> Result<T> {
    tokio::select! {
        result = work => result,
        () = messages.closed() => Err(cancelled()),
    }
}

pub(super) fn cancelled() -> Error {
    Error::system("the client has ended the build")
}

pub(crate) fn stream(text: &str) -> Value {
    json!({"stream": text})
}
