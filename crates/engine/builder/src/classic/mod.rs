//! The classic builder. Each instruction of a Dockerfile makes an image, and these images are the cache.
//!
//! ```text
//!  context ─► dockerfile ─► for each instruction ─► in the cache? ─► commit        stage
//!                                                       ├─ RUN: a container        run
//!                                                       └─ COPY, ADD: files        copy
//! ```

mod args;
mod context;
mod copy;
mod dockerfile;
mod images;
mod pattern;
mod run;
mod stage;
mod state;

use std::sync::Arc;

use engine::toolkit::files::{TempFolder, discard};
use engine::toolkit::syntax::EXPANSION_LIMIT;
use engine::toolkit::{Doing, HeldImages, ImageStore, blocking, progress};
use engine::{Chunks, Engine, Progress};
use engine_types::id::short;
use engine_types::{Error, Result};
use image_name::Reference;
use serde_json::{Value, json};

use self::args::Args;
use self::dockerfile::{Dockerfile, Instruction};
pub(crate) use self::run::remove_abandoned_steps;
use self::state::Build;
pub(crate) use self::state::stream;
use crate::options::BuildOptions;

/// Starts a build in the background. Dropping the returned messages cancels it.
pub(crate) fn build(engine: &Engine, tar: Chunks, options: BuildOptions) -> Result<Progress> {
    registry::Platform::parse(&options.platform)?;
    let tags = options.tags.iter().map(|tag| Reference::parse(tag));
    let tags = tags.collect::<Result<Vec<_>>>()?;
    let dir = TempFolder::new(engine.temp_dir(), "build-");
    let dir = Arc::new(dir.doing("create a directory for the build")?);
    let engine = engine.clone();
    Ok(progress(async move |messages| {
        let built = async {
            let (context, text) = context::read(&engine, &dir, tar, &options, &messages).await?;
            let dockerfile = Dockerfile::parse(&text, &options.target)?;
            let mut build = Build {
                images: ImageStore::new(&engine),
                held: Arc::new(HeldImages::new(&ImageStore::new(&engine))),
                config_bytes: 0,
                engine,
                args: Args::new(&options)?,
                options,
                messages: messages.clone(),
                quiet_output: String::new(),
                dir: dir.clone(),
                context: Arc::new(context),
                escape: dockerfile.escape,
                expansion_budget: EXPANSION_LIMIT,
                stages: Vec::new(),
                exit_code: None,
            };
            match build.run(dockerfile.instructions, &tags).await {
                Ok(last) => Ok(last),
                Err(error) => build.explain(error),
            }
        };
        let last = built.await;
        blocking(move || {
            // If a task still has the folder, it removes that at its end.
            if let Some(dir) = Arc::into_inner(dir) {
                discard(dir);
            }
            Ok(())
        })
        .await?;
        for message in last? {
            let _ = messages.send(Ok(message)).await;
        }
        Ok(())
    }))
}

impl Build {
    /// Returns the last messages for the client.
    async fn run(&mut self, mut all: Vec<Instruction>, tags: &[Reference]) -> Result<Vec<Value>> {
        let labels = self.options.labels.iter();
        all.extend(labels.map(|(key, value)| Instruction::label(key, value, self.escape)));
        let mut stage = None;
        for (number, instruction) in (1..).zip(&all) {
            self.check_client()?;
            let total = all.len();
            self.say(&format!("Step {number}/{total} : {}\n", instruction.text))
                .await;
            if instruction.name == "FROM" {
                self.stages.extend(
                    stage
                        .take()
                        .map(|stage: state::Stage| (stage.name, stage.image)),
                );
                stage = Some(self.begin_stage(instruction).await?);
            } else if let Some(stage) = &mut stage {
                self.apply(stage, instruction).await?;
            } else {
                self.declare_global(instruction)?;
            }
            if let Some(stage) = &stage {
                if let Some(image) = &stage.image {
                    self.held.add(image);
                }
                let id = stage.image.as_deref().map_or("", short);
                self.say(&format!(" ---> {id}\n")).await;
            }
        }
        let unused = self.args.unused().join(" ");
        if !unused.is_empty() {
            self.say(&format!(
                "[Warning] One or more build-args [{unused}] were not consumed\n"
            ))
            .await;
        }
        let Some(mut id) = stage.and_then(|stage| stage.image) else {
            return Err(Error::invalid(
                "No image was generated. Is your Dockerfile empty?",
            ));
        };
        if self.options.squash {
            id = self.images.squash(&id).await?;
        }
        self.images.tag(&id, tags).await?;
        if self.options.quiet {
            return Ok(vec![stream(&format!("{id}\n"))]);
        }
        let mut last = vec![json!({"aux": {"ID": id}})];
        last.push(stream(&format!("Successfully built {}\n", short(&id))));
        for tag in tags {
            last.push(stream(&format!("Successfully tagged {}\n", tag.name())));
        }
        Ok(last)
    }

    /// Turns a failure into the last messages. The CLI exits with the code of a failed `RUN`.
    fn explain(&self, error: Error) -> Result<Vec<Value>> {
        if self.options.quiet && self.quiet_output.is_empty() {
            return Err(error);
        }
        let mut detail = json!({"message": error.message});
        if let Some(code) = self.exit_code {
            detail["code"] = json!(code);
        }
        let mut last = Vec::from_iter(self.options.quiet.then(|| stream(&self.quiet_output)));
        last.push(json!({"errorDetail": detail, "error": error.message}));
        Ok(last)
    }
}
