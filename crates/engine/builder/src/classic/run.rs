//! `RUN`: a container of the stage's image, whose changes become a layer.

use engine::toolkit::STEP_LABEL;
use engine::toolkit::syntax::shell;
use engine::{Engine, StdStream, WaitCondition};
use engine_types::container::{Config, CreateRequest, HealthConfig, HostConfig, LogConfig};
use engine_types::id::short;
use engine_types::{Error, Result};

use super::dockerfile::Instruction;
use super::state::{Build, Stage, cancelled};

/// Removes the containers of the builds that ran when the last daemon ended. Call this before any build begins.
pub(crate) fn remove_abandoned_steps(engine: &Engine) {
    let abandoned = engine.containers_with_label(STEP_LABEL);
    let engine = engine.clone();
    boxed::spawn(async move {
        for id in abandoned {
            if let Err(error) = engine.remove(&id, true, true).await {
                tracing::warn!(id, %error, "failed to remove the container of an interrupted build");
            }
        }
    });
}

impl Build {
    pub async fn run_command(
        &mut self,
        stage: &mut Stage,
        instruction: &Instruction,
    ) -> Result<()> {
        let in_shell = || [shell(&stage.config), vec![instruction.arguments.clone()]].concat();
        let command = instruction.list().unwrap_or_else(in_shell);
        let environment = stage.environment();
        let mut args = self.args.values();
        args.retain(|name, _| !environment.contains_key(name));
        let variable = |(name, value): (&String, &String)| format!("{name}={value}");
        let recorded = args.iter().filter(|(name, _)| self.args.is_recorded(name));
        let mut history = Vec::from_iter(recorded.map(variable));
        if !history.is_empty() {
            history.insert(0, format!("|{}", history.len()));
        }
        let step = stage.step([history, command.clone()].concat());
        if self.take_from_cache(stage, &step).await? {
            return Ok(());
        }
        let Some(image) = stage.image.clone() else {
            return Err(Error::invalid(
                "RUN needs a program, and the image is empty",
            ));
        };
        let request = self.request(image, command.clone(), args.iter().map(variable).collect());
        let created = self.engine.create(None, request).await?;
        let id = created.id;
        for warning in created.warnings.into_iter().flatten() {
            self.say(&format!(" ---> [Warning] {warning}\n")).await;
        }
        self.say(&format!(" ---> Running in {}\n", short(&id)))
            .await;
        let committed = match self.run_container(&id).await {
            Ok(0) => self.images.commit_container(step, &id).await,
            Ok(code) => {
                self.exit_code = Some(code);
                let command = command.join(" ");
                Err(Error::system(format!(
                    "The command '{command}' returned a non-zero code: {code}"
                )))
            }
            Err(error) => Err(error),
        };
        if !self.options.keep_containers || self.messages.is_closed() {
            match self.engine.remove(&id, true, true).await {
                Ok(()) => {
                    self.say(&format!(
                        " ---> Removed intermediate container {}\n",
                        short(&id)
                    ))
                    .await
                }
                Err(error) => {
                    tracing::warn!(id, %error, "failed to remove the container of a build step")
                }
            }
        }
        stage.image = Some(committed?);
        Ok(())
    }

    /// The container takes all else from its image.
    fn request(&self, image: String, command: Vec<String>, env: Vec<String>) -> CreateRequest {
        let label = (STEP_LABEL.to_owned(), String::new());
        CreateRequest {
            config: Config {
                image,
                cmd: Some(command),
                entrypoint: Some(vec![String::new()]),
                env: Some(env),
                labels: (!self.options.keep_containers).then(|| [label].into()),
                healthcheck: Some(HealthConfig {
                    test: Some(vec!["NONE".to_owned()]),
                    ..HealthConfig::default()
                }),
                ..Config::default()
            },
            host_config: Some(HostConfig {
                log_config: LogConfig {
                    r#type: "none".to_owned(),
                    config: None,
                },
                // Its mount point would stay in the image.
                init: Some(false),
                ..self.options.host.clone()
            }),
            ..CreateRequest::default()
        }
    }

    /// Passes the output on, and returns the exit code.
    async fn run_container(&mut self, id: &str) -> Result<i64> {
        let mut attached = self
            .engine
            .attach(id, false, true, true, false, true)
            .await?;
        let exit = self.engine.wait(id, WaitCondition::NextExit).await?;
        self.engine.start_container(id).await?;
        loop {
            let piece = tokio::select! {
                piece = attached.output.recv() => piece,
                () = self.messages.closed() => return Err(cancelled()),
            };
            let Some((stream, bytes)) = piece else {
                break;
            };
            let text = String::from_utf8_lossy(&bytes);
            match stream {
                StdStream::Stderr => self.say(&format!("\x1b[91m{text}\x1b[0m")).await,
                _ => self.say(&text).await,
            }
        }
        Ok(exit.await.map_err(Error::system)?.status_code)
    }
}
