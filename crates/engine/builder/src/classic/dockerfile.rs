//! Finds the images that a Dockerfile needs. The parser is a library; the builder gets the
//! Dockerfile with ids in place of names, so that it never looks a name up itself.

use std::collections::BTreeMap;
use std::ops::Range;

use engine::toolkit::syntax::{EXPANSION_LIMIT, expand, split_words};
use engine_types::syntax::parse_duration;
use engine_types::{Error, Result};
use parse_dockerfile::{Command, Dockerfile, Flag, Instruction};

use super::output::needs_buildkit;

/// Limit for the instructions of a Dockerfile.
const MAX_INSTRUCTIONS: usize = 10_000;

/// An image's name, and where it stands in the Dockerfile.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct ImageName {
    pub name: String,
    pub span: Range<usize>,
}

/// The images and steps of a Dockerfile.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct Outline {
    pub images: Vec<ImageName>,
    /// Number of instructions from the first `FROM` on.
    pub steps: usize,
    pub health: Health,
    /// Where `--start-interval` stands, which older versions of buildah refuse.
    start_intervals: Vec<Range<usize>>,
}

/// Where the start interval of a stage's health check comes from.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Health {
    /// Nanoseconds, or 0 for none.
    Own(i64),
    /// A position in [`Outline::images`].
    OfImage(usize),
}

impl Default for Health {
    fn default() -> Self {
        Self::Own(0)
    }
}

/// Reads a Dockerfile. `build_args` and `target` are those of `docker build`.
pub(super) fn outline(
    text: &str,
    build_args: &BTreeMap<String, String>,
    target: &str,
) -> Result<Outline> {
    let parsed = parse_dockerfile::parse(text)
        .map_err(|error| Error::invalid(format!("dockerfile parse error: {error}")))?;
    if parsed.instructions.len() > MAX_INSTRUCTIONS {
        return Err(Error::invalid(format!(
            "the Dockerfile has more than {MAX_INSTRUCTIONS} instructions"
        )));
    }
    refuse_here_documents(&parsed)?;
    let mut room = EXPANSION_LIMIT;
    let args = global_args(&parsed, build_args, &mut room)?;
    let mut outline = Outline::default();
    let mut stages: Vec<String> = Vec::new();
    let mut checks: Vec<Health> = Vec::new();
    for instruction in &parsed.instructions {
        if let Instruction::From(from) = instruction {
            let name = expand(&from.image.value, &args, &mut room)?;
            if name.is_empty() {
                return Err(Error::invalid(format!(
                    "base name ({}) should not be blank",
                    from.image.value
                )));
            }
            let earlier = stages
                .iter()
                .rposition(|stage| stage.eq_ignore_ascii_case(&name));
            checks.push(match earlier {
                Some(stage) => checks[stage],
                None if name == "scratch" => Health::default(),
                None => {
                    let span = from.image.span.clone();
                    outline.images.push(ImageName { name, span });
                    Health::OfImage(outline.images.len() - 1)
                }
            });
            let stage = from.as_.as_ref().map(|(_, name)| &name.value);
            stages.push(stage.map_or(String::new(), |name| name.to_ascii_lowercase()));
        }
        if let (Instruction::Healthcheck(check), Some(health)) = (instruction, checks.last_mut()) {
            *health = Health::default();
            for flag in check
                .options
                .iter()
                .filter(|flag| flag.name.value == "start-interval")
            {
                let value = flag.value.as_ref();
                let value =
                    value.and_then(|value| Some((parse_duration(&value.value)?, value.span.end)));
                let value = value.filter(|(interval, _)| *interval >= 0);
                let (interval, end) = value.ok_or_else(|| {
                    Error::invalid("HEALTHCHECK --start-interval needs a duration, such as 5s")
                })?;
                *health = Health::Own(interval);
                outline.start_intervals.push(flag.flag_span().start..end);
            }
        }
        outline.steps += usize::from(!stages.is_empty());
        let flags: &[Flag<'_>] = match instruction {
            Instruction::Copy(copy) => &copy.options,
            Instruction::Run(run) => &run.options,
            _ => &[],
        };
        let sources = flags.iter().filter_map(|flag| source_image(text, flag));
        outline.images.extend(sources.filter(|image| {
            image.name.parse::<usize>().is_err()
                && !stages.contains(&image.name.to_ascii_lowercase())
        }));
    }
    let built = stages
        .iter()
        .rposition(|stage| target.is_empty() || stage.eq_ignore_ascii_case(target));
    outline.health = built.map_or_default(|stage| checks[stage]);
    Ok(outline)
}

/// Replaces the names by `ids`, which are in the order of [`Outline::images`], and removes
/// `--start-interval`.
pub(super) fn for_buildah(text: &str, outline: &Outline, ids: &[String]) -> String {
    let names = outline
        .images
        .iter()
        .zip(ids)
        .map(|(image, id)| (&image.span, id.as_str()));
    let mut edits: Vec<_> = names
        .chain(outline.start_intervals.iter().map(|span| (span, "")))
        .collect();
    edits.sort_by_key(|(span, _)| std::cmp::Reverse(span.start));
    let mut replaced = text.to_owned();
    for (span, new) in edits {
        replaced.replace_range(span.clone(), new);
    }
    replaced
}

/// The image in `COPY --from=image` or `RUN --mount=type=bind,from=image`.
fn source_image(text: &str, flag: &Flag<'_>) -> Option<ImageName> {
    let span = flag.value.as_ref()?.span.clone();
    let value = text.get(span.clone())?;
    let mut start = span.start;
    if flag.name.value == "from" {
        let name = value.to_owned();
        return Some(ImageName { name, span });
    }
    for field in value.split(',') {
        if let Some(name) = field.strip_prefix("from=")
            && flag.name.value == "mount"
        {
            let start = start + "from=".len();
            let span = start..start + name.len();
            let name = name.to_owned();
            return Some(ImageName { name, span });
        }
        start += field.len() + 1;
    }
    None
}

/// Refuses here-documents, as Docker's classic builder does. Old versions of buildah would take the
/// document's lines for instructions.
fn refuse_here_documents(parsed: &Dockerfile<'_>) -> Result<()> {
    let has_one = parsed.instructions.iter().any(|instruction| {
        let copies = |sources: &[parse_dockerfile::Source<'_>]| {
            let is_document = |source| matches!(source, &parse_dockerfile::Source::HereDoc(_));
            sources.iter().any(is_document)
        };
        match instruction {
            Instruction::Run(run) => {
                let shell =
                    matches!(&run.arguments, Command::Shell(line) if line.value.starts_with("<<"));
                !run.here_docs.is_empty() || shell
            }
            Instruction::Copy(copy) => copies(&copy.src),
            Instruction::Add(add) => copies(&add.src),
            _ => false,
        }
    });
    if has_one {
        return Err(Error::invalid(needs_buildkit("a here-document (<<EOF)")));
    }
    Ok(())
}

/// Values of the arguments before the first `FROM`, which names of images may use.
fn global_args(
    parsed: &Dockerfile<'_>,
    build_args: &BTreeMap<String, String>,
    room: &mut usize,
) -> Result<BTreeMap<String, String>> {
    let host = registry::Platform::host();
    let mut args: BTreeMap<String, String> = ["TARGET", "BUILD"]
        .iter()
        .flat_map(|kind| {
            [
                (format!("{kind}PLATFORM"), host.to_string()),
                (format!("{kind}OS"), "linux".to_owned()),
                (format!("{kind}ARCH"), host.architecture.clone()),
            ]
        })
        .collect();
    for arg in parsed.global_args() {
        for definition in split_words(&arg.arguments.value) {
            let (name, default) = match definition.split_once('=') {
                Some((name, default)) => (name, Some(default)),
                None => (definition, None),
            };
            let value = match (build_args.get(name), default) {
                (Some(value), _) => value.clone(),
                (None, Some(default)) => expand(default, &args, room)?,
                (None, None) => continue,
            };
            args.insert(name.to_owned(), value);
        }
    }
    Ok(args)
}

#[cfg(test)]
mod tests {
    use super::*;

    const MULTI_STAGE: &str = "\
# syntax=docker/dockerfile:1
ARG BASE=alpine
ARG VERSION=3
FROM ${BASE}:$VERSION AS Alpine
RUN --mount=type=bind,from=busybox,target=/b true
FROM alpine
COPY --from=alpine /a /
COPY --chown=1:1 --from=nginx:1 /a /
COPY --from=0 /a /
FROM scratch
";

    #[test]
    fn images_of_a_dockerfile_are_found_and_replaced() {
        let args = BTreeMap::from([("VERSION".to_owned(), "4".to_owned())]);
        let outline = outline(MULTI_STAGE, &args, "").unwrap();
        let names: Vec<&str> = outline.images.iter().map(|i| i.name.as_str()).collect();
        assert_eq!(names, ["alpine:4", "busybox", "nginx:1"]);
        assert_eq!(outline.steps, 7);
        let ids = ["id1", "id2", "id3"].map(str::to_owned);
        let replaced = for_buildah(MULTI_STAGE, &outline, &ids);
        assert!(replaced.contains("FROM id1 AS Alpine\nRUN --mount=type=bind,from=id2,target"));
        assert!(replaced.contains("FROM alpine\n") && replaced.contains("--from=id3 /a"));
    }

    #[test]
    fn a_stage_inherits_the_start_interval_of_a_health_check() {
        let text = "FROM a AS plain\nFROM b AS one\nHEALTHCHECK --start-interval=2s --retries=1 CMD x\n\
                    FROM one AS other\nHEALTHCHECK CMD y\nFROM one\n";
        let read = |target| outline(text, &BTreeMap::new(), target).unwrap();
        assert_eq!(read("").health, Health::Own(2_000_000_000));
        assert_eq!(read("other").health, Health::Own(0));
        assert_eq!(read("plain").health, Health::OfImage(0));
        let replaced = for_buildah(text, &read(""), &["1".into(), "2".into()]);
        assert!(
            replaced.contains("2 AS one\nHEALTHCHECK  --retries=1 CMD"),
            "{replaced}"
        );
    }

    #[test]
    fn faulty_dockerfiles_are_refused() {
        let doubling = format!("ARG A=x\n{}FROM a\n", "ARG A=$A$A\n".repeat(26));
        let long = "FROM a\n".repeat(MAX_INSTRUCTIONS + 1);
        for (text, expected) in [
            (doubling.as_str(), "grow too large"),
            (long.as_str(), "more than 10000 instructions"),
            ("FROM a\nNOPE x\n", "parse error"),
            ("FROM a\nRUN <<EOF\nls\nEOF\n", "needs BuildKit"),
            ("FROM $NONE\n", "should not be blank"),
        ] {
            let error = outline(text, &BTreeMap::new(), "").unwrap_err().message;
            assert!(error.contains(expected), "{error}");
        }
    }
}
