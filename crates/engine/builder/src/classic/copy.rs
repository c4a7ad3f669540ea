//! `COPY` and `ADD`: finds the sources, whose contents decide about the cache, and puts them into a layer.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use engine::toolkit::blocking;
use engine::toolkit::files::{Destination, Root, Source, absolute};
use engine_types::{Error, Result};

use super::context::{download, is_git, is_url};
use super::dockerfile::{Instruction, needs_buildkit};
use super::pattern::Pattern;
use super::state::{Build, Stage, unless_cancelled};

impl Build {
    pub async fn copy(&mut self, stage: &mut Stage, instruction: &Instruction) -> Result<()> {
        let name = instruction.name.as_str();
        let copied = self.copy_files(stage, instruction).await;
        copied.map_err(|error| error.context(format!("{name} failed")))
    }

    async fn copy_files(&mut self, stage: &mut Stage, instruction: &Instruction) -> Result<()> {
        let is_add = instruction.name == "ADD";
        let mut words = self.words(Some(stage));
        let plain = || {
            instruction
                .arguments
                .split_whitespace()
                .map(str::to_owned)
                .collect()
        };
        let written = instruction.list().unwrap_or_else(plain);
        let mut paths = written
            .iter()
            .map(|path| words.whole(path))
            .collect::<Result<Vec<_>>>()?;
        let mut flag = |name| {
            instruction
                .flag(name)
                .map(|text| words.whole(text))
                .transpose()
        };
        let owner = flag("chown")?.filter(|owner| !owner.is_empty());
        if let Some(owner) = &owner
            && owner.split(':').any(str::is_empty)
        {
            return Err(Error::invalid(format!(
                "--chown={owner} lacks the user or the group"
            )));
        }
        let mode = flag("chmod")?;
        let from = flag("from")?;
        if paths.len() < 2 {
            return Err(Error::invalid(
                "it takes at least a source and a destination",
            ));
        }
        let target = paths.remove(paths.len() - 1);

        // The layers of an image stay for as long as it is open.
        let image = match &from {
            Some(from) => Some(self.images.open(self.source_image(from).await?).await?),
            None => None,
        };
        let root = image.as_ref().map_or(&self.context, |image| &image.root);
        let is_context = image.is_none();
        let mut sources = Vec::new();
        for path in paths {
            if !is_url(&path) && !is_git(&path) {
                let root = root.clone();
                sources.extend(blocking(move || find(&root, &path, is_add, is_context)).await?);
            } else if !is_add {
                return Err(Error::invalid("source can't be a URL for COPY"));
            } else if is_git(&path) {
                return Err(needs_buildkit("ADD of a Git repository"));
            } else {
                let fetched = download(&self.engine, self.dir.path(), &path);
                sources.push(unless_cancelled(&self.messages, fetched).await?);
            }
        }
        let is_folder = target.ends_with('/') || target.ends_with("/.") || target == ".";
        if sources.is_empty() {
            return Err(Error::invalid("no source files were specified"));
        }
        if sources.len() > 1 && !is_folder {
            return Err(Error::invalid(
                "with more than one source file, the destination must be a directory and end with a /",
            ));
        }
        let mut destination = Destination {
            path: absolute(&Path::new(&stage.config.working_dir).join(&target)),
            is_folder,
            owner: owner.clone(),
            keeps_owners: from.is_some(),
            mode: None,
        };
        let mut flags = owner.map_or_default(|owner| format!("--chown={owner} "));
        if let Some(mode) = mode {
            let bits = u32::from_str_radix(&mode, 8)
                .ok()
                .filter(|bits| *bits <= 0o7777);
            destination.mode =
                Some(bits.ok_or_else(|| needs_buildkit("a --chmod that is no octal number"))?);
            flags += &format!("--chmod={mode} ");
        }

        let sources = Arc::new(sources);
        let hashed = sources.clone();
        let digest = blocking(move || Source::digest(&hashed)).await?;
        let name = &instruction.name;
        let step = stage.described_step(&[&format!("#(nop) {name} {flags}{digest} in {target} ")]);
        if !self.take_from_cache(stage, &step).await? {
            let copy = move |root: &Root| {
                sources
                    .iter()
                    .try_for_each(|source| source.copy(root, &destination))
            };
            stage.image = Some(self.images.commit_files(step, copy).await?);
        }
        Ok(())
    }

    /// The image that `--from` means: a stage by its name or number, or any other image.
    async fn source_image(&self, from: &str) -> Result<Option<String>> {
        if let Some(image) = self.stage_named(from) {
            return Ok(image);
        }
        if let Ok(number) = from.parse::<usize>() {
            let unknown = || {
                Error::invalid(format!(
                    "invalid from flag value {from}: it is no earlier stage"
                ))
            };
            return Ok(self.stages.get(number).ok_or_else(unknown)?.1.clone());
        }
        let found = self.find_or_pull(from, &self.options.platform).await;
        found
            .map(Some)
            .map_err(|error| error.context(format!("invalid from flag value {from}")))
    }
}

/// Finds the files that a source names. It may have wildcards. `unpacks`: archives among them are unpacked.
fn find(root: &Arc<Root>, written: &str, unpacks: bool, is_context: bool) -> Result<Vec<Source>> {
    if is_context && written.starts_with("../") {
        return Err(Error::invalid(format!(
            "forbidden path outside the build context: {written}"
        )));
    }
    let path = absolute(Path::new(written));
    if !written.contains(['*', '?', '[']) {
        let missing = || {
            let error = Error::invalid(format!("stat {written}: file does not exist"));
            if is_context {
                return error
                    .context("file not found in build context or excluded by .dockerignore");
            }
            error
        };
        return Ok(vec![
            Source::find(root, path, unpacks)?.ok_or_else(missing)?,
        ]);
    }
    let mut found = vec![PathBuf::from("/")];
    for part in path.iter().skip(1) {
        let pattern = Pattern::of_name(&part.to_string_lossy())?;
        let mut below = Vec::new();
        for folder in found {
            let names = Source::names(root, &folder)?.into_iter();
            let names = names.filter(|name| pattern.covers(&name.to_string_lossy()));
            below.extend(names.map(|name| folder.join(name)));
        }
        found = below;
    }
    let sources = found
        .into_iter()
        .map(|path| Source::find(root, path, unpacks));
    sources.filter_map(Result::transpose).collect()
}
