//! Image names: `[registry[:port]/]path[:tag][@digest]`, with the grammar and the errors of Docker's `distribution/reference`.
//!
//! [`Reference::parse`] checks a name that comes in. [`Reference::split`] and the functions only take a name apart, so that they
//! find whatever is stored.
#![forbid(unsafe_code)]

mod grammar;

use std::fmt;

use engine_types::id::is_id;
use engine_types::{Error, Result};

const HUB: &str = "docker.io";

/// A name in Docker's familiar form: `docker.io/library/busybox` is `busybox`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Reference {
    pub repository: String,
    pub tag: Option<String>,
    pub digest: Option<String>,
}

impl Reference {
    /// Checks a name and takes it apart, as Docker's `ParseNormalizedNamed` does.
    pub fn parse(text: &str) -> Result<Self> {
        if is_id(text) {
            return Err(Error::invalid(format!(
                "invalid repository name ({text}), cannot specify 64-byte hexadecimal strings"
            )));
        }
        grammar::check(&canonical(text)).map_err(Error::invalid)?;
        Ok(Self::split(text))
    }

    /// Checks a name as [`Self::parse`] does, or takes an image's id for a repository.
    pub fn parse_name_or_id(text: &str) -> Result<Self> {
        if is_id(text) {
            return Ok(Self::split(text));
        }
        Self::parse(text)
    }

    /// Takes a name apart without checking it.
    pub fn split(text: &str) -> Self {
        let (repository, tag, digest) = grammar::parts(text);
        Self {
            repository: familiar(&canonical(repository)).to_owned(),
            tag: tag.map(str::to_owned),
            digest: digest.map(str::to_owned),
        }
    }

    /// Replaces the tag, unless `tag` is empty.
    pub fn with_tag(mut self, tag: &str) -> Result<Self> {
        if tag.is_empty() {
            return Ok(self);
        }
        if !grammar::is_tag(tag) {
            return Err(Error::invalid("invalid tag format"));
        }
        self.tag = Some(tag.to_owned());
        Ok(self)
    }

    /// Replaces the tag, or both tag and digest if `text` is a digest.
    pub fn with_tag_or_digest(mut self, text: &str) -> Result<Self> {
        if grammar::check_digest(text).is_err() {
            return self.with_tag(text);
        }
        self.tag = None;
        self.digest = Some(text.to_owned());
        Ok(self)
    }

    /// `repository@digest` if there is a digest, else `repository:tag`.
    pub fn name(&self) -> String {
        match &self.digest {
            Some(digest) => format!("{}@{digest}", self.repository),
            None => self.tagged(),
        }
    }

    /// `repository:tag`, with `latest` when no tag was given.
    pub fn tagged(&self) -> String {
        let tag = self.tag.as_deref().unwrap_or("latest");
        format!("{}:{tag}", self.repository)
    }
}

/// Writes the parts that the name has.
impl fmt::Display for Reference {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.repository)?;
        if let Some(tag) = &self.tag {
            write!(f, ":{tag}")?;
        }
        if let Some(digest) = &self.digest {
            write!(f, "@{digest}")?;
        }
        Ok(())
    }
}

/// Returns a name without its tag and digest.
pub fn repository(name: &str) -> &str {
    grammar::parts(name).0
}

/// Returns a name with its registry: `busybox:1` is `docker.io/library/busybox:1`.
pub fn canonical(name: &str) -> String {
    let (registry, path) = match name.split_once('/') {
        Some(("index.docker.io", path)) => (HUB, path),
        Some((first, path)) if is_registry(first) => (first, path),
        _ => (HUB, name),
    };
    if registry == HUB && !path.contains('/') {
        return format!("{HUB}/library/{path}");
    }
    format!("{registry}/{path}")
}

/// Returns the shortest form of a canonical repository.
fn familiar(repository: &str) -> &str {
    let Some((HUB, path)) = repository.split_once('/') else {
        return repository;
    };
    match path.split_once('/') {
        Some(("library", name)) if !name.contains('/') => name,
        // Docker drops the prefix here too, and the rest then names another registry's image.
        Some((first, _)) if is_registry(first) => repository,
        _ => path,
    }
}

/// Whether the part before the first slash is a registry. No path has capitals.
fn is_registry(first: &str) -> bool {
    first.contains(['.', ':']) || first == "localhost" || grammar::has_capitals(first)
}
