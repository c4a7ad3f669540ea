//! Begins stages, and carries out the instructions that change the configuration.

use engine::toolkit::files::make_folder;
use engine::toolkit::syntax::split_words;
use engine_types::container::Config;
use engine_types::{Error, Result};
use registry::Platform;

use super::dockerfile::Instruction;
use super::state::{Build, Stage};

const DEFAULT_PATH: &str = "PATH=/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin";

impl Build {
    /// Carries out a `FROM`, with the `ONBUILD` instructions of its image.
    pub async fn begin_stage(&mut self, from: &Instruction) -> Result<Stage> {
        let written = from.arguments.split_whitespace().next().unwrap_or_default();
        let mut words = self.words(None);
        let base = words.whole(written)?;
        let platform = from
            .flag("platform")
            .map(|text| words.whole(text))
            .transpose()?;
        let platform = platform.unwrap_or_else(|| self.options.platform.clone());
        if base.is_empty() {
            return Err(Error::invalid(format!(
                "base name ({written}) should not be blank"
            )));
        }
        let name = from.stage_name().unwrap_or_default().to_ascii_lowercase();
        if self.stage_named(&name).is_some() {
            return Err(Error::invalid(format!("duplicate name {name}")));
        }
        let image = match self.stage_named(&base) {
            Some(image) => image,
            None if base == "scratch" => None,
            None => Some(self.find_or_pull(&base, &platform).await?),
        };
        let mut config = match &image {
            Some(image) => self.images.container_config(image)?,
            None => Config::default(),
        };
        let env = config.env.get_or_insert_default();
        if !env.iter().any(|variable| variable.starts_with("PATH=")) {
            env.push(DEFAULT_PATH.to_owned());
        }
        config.open_stdin = false;
        config.stdin_once = false;
        let triggers = config.on_build.take().unwrap_or_default();
        let mut stage = Stage {
            name,
            image,
            platform: Platform::parse(&platform)?.unwrap_or_else(Platform::host),
            config,
            author: String::new(),
            has_own_cmd: false,
            uses_cache: !self.options.no_cache,
            held: self.held.clone(),
        };
        self.args.begin_stage();
        if !triggers.is_empty() {
            let plural = if triggers.len() > 1 { "s" } else { "" };
            self.say(&format!(
                "# Executing {} build trigger{plural}\n",
                triggers.len()
            ))
            .await;
        }
        for trigger in triggers {
            self.apply(&mut stage, &Instruction::parse_trigger(trigger.trim())?)
                .await?;
        }
        Ok(stage)
    }

    pub fn declare_global(&mut self, instruction: &Instruction) -> Result<()> {
        for (name, default) in self.read_args(None, instruction)? {
            self.args.declare_global(name, default);
        }
        Ok(())
    }

    /// Reads `ARG name=default other`.
    fn read_args(
        &mut self,
        stage: Option<&Stage>,
        instruction: &Instruction,
    ) -> Result<Vec<(String, Option<String>)>> {
        let mut words = self.words(stage);
        let mut all = Vec::new();
        for word in split_words(&instruction.arguments) {
            let (name, default) = match word.split_once('=') {
                Some((name, default)) => (name, Some(words.whole(default)?)),
                None => (word, None),
            };
            if name.is_empty() {
                return Err(Error::invalid("ARG names can not be blank"));
            }
            all.push((words.whole(name)?, default));
        }
        Ok(all)
    }

    /// Carries out an instruction of a stage.
    pub async fn apply(&mut self, stage: &mut Stage, instruction: &Instruction) -> Result<()> {
        let description = match instruction.name.as_str() {
            "RUN" => return self.run_command(stage, instruction).await,
            "ADD" | "COPY" => return self.copy(stage, instruction).await,
            "ARG" => self.declare(stage, instruction)?,
            "MAINTAINER" => {
                stage.author.clone_from(&instruction.arguments);
                format!("MAINTAINER {}", stage.author)
            }
            name => {
                let mut words = self.words(Some(stage));
                words.apply(&mut stage.config, name, &instruction.arguments)?
            }
        };
        stage.has_own_cmd |= instruction.name == "CMD";
        if instruction.name == "ENTRYPOINT" && !stage.has_own_cmd {
            stage.config.cmd = None;
        }
        if instruction.name == "WORKDIR" {
            return self.create_working_dir(stage, &description).await;
        }
        let step = stage.described_step(&["#(nop) ", &description]);
        if !self.take_from_cache(stage, &step).await? {
            stage.image = Some(self.images.commit(step).await?);
        }
        Ok(())
    }

    /// Returns the step's description.
    fn declare(&mut self, stage: &Stage, instruction: &Instruction) -> Result<String> {
        let mut description = "ARG".to_owned();
        for (name, default) in self.read_args(Some(stage), instruction)? {
            description += &format!(" {name}");
            if let Some(default) = &default {
                description += &format!("={default}");
            }
            self.args.declare(name, default);
        }
        Ok(description)
    }

    async fn create_working_dir(&mut self, stage: &mut Stage, description: &str) -> Result<()> {
        let step = stage.described_step(&[&format!("#(nop) {description}")]);
        if !self.take_from_cache(stage, &step).await? {
            let path = stage.config.working_dir.clone();
            let created = self
                .images
                .commit_files(step, move |root| make_folder(root, &path));
            stage.image = Some(created.await?);
        }
        Ok(())
    }
}
