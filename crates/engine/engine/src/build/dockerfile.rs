//! Finds the images that a Dockerfile needs. The parser is a library; the builder gets the Dockerfile with ids in place of names, so
//! that it never looks a name up itself.

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::ops::Range;

use engine_types::{Error, Result};
use parse_dockerfile::{Command, Dockerfile, Flag, Instruction};

use crate::image::file::architecture;

/// Limit for the instructions of a Dockerfile.
const MAX_INSTRUCTIONS: usize = 10_000;
/// Limit for the bytes that are read and written to replace the variables in names of images. Each
/// `ARG` can double a text.
const EXPANSION_LIMIT: usize = 16 << 20;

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
}

/// Reads a Dockerfile. `build_args` are those of `docker build --build-arg`.
pub(super) fn outline(text: &str, build_args: &BTreeMap<String, String>) -> Result<Outline> {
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
    for instruction in &parsed.instructions {
        if let Instruction::From(from) = instruction {
            let name = expand(&from.image.value, &args, &mut room)?;
            if name.is_empty() {
                return Err(Error::invalid(format!(
                    "base name ({}) should not be blank",
                    from.image.value
                )));
            }
            if name != "scratch" && !stages.contains(&name.to_ascii_lowercase()) {
                let span = from.image.span.clone();
                outline.images.push(ImageName { name, span });
            }
            let stage = from.as_.as_ref().map(|(_, name)| &name.value);
            stages.push(stage.map_or(String::new(), |name| name.to_ascii_lowercase()));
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
    Ok(outline)
}

/// Replaces the names by `ids`, which are in the order of [`Outline::images`].
pub(super) fn with_ids(text: &str, images: &[ImageName], ids: &[String]) -> String {
    let mut replaced = text.to_owned();
    for (image, id) in images.iter().zip(ids).rev() {
        replaced.replace_range(image.span.clone(), id);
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

/// Like Docker's own classic builder. Old versions of buildah would take the document's lines for instructions.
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
    match has_one {
        true => Err(Error::invalid(
            "here-documents (<<EOF) in a Dockerfile need BuildKit, which this engine does not have: write the lines into a file \
             and COPY it, or join them with &&",
        )),
        false => Ok(()),
    }
}

/// Values of the arguments before the first `FROM`, which names of images may use.
fn global_args(
    parsed: &Dockerfile<'_>,
    build_args: &BTreeMap<String, String>,
    room: &mut usize,
) -> Result<BTreeMap<String, String>> {
    let platform = format!("linux/{}", architecture());
    let mut args: BTreeMap<String, String> = ["TARGET", "BUILD"]
        .iter()
        .flat_map(|kind| {
            [
                (format!("{kind}PLATFORM"), platform.clone()),
                (format!("{kind}OS"), "linux".to_owned()),
                (format!("{kind}ARCH"), architecture().to_owned()),
            ]
        })
        .collect();
    for arg in parsed.global_args() {
        for definition in arg.arguments.value.split_whitespace() {
            let (name, default) = definition.split_once('=').unwrap_or((definition, ""));
            let value = match build_args.get(name) {
                Some(value) => value.clone(),
                None => expand(default.trim_matches(['"', '\'']), &args, room)?,
            };
            args.insert(name.to_owned(), value);
        }
    }
    Ok(args)
}

/// Replaces `$name`, `${name}`, `${name:-default}` and `${name:+other}`. Takes its cost from `room`.
fn expand(text: &str, args: &BTreeMap<String, String>, room: &mut usize) -> Result<String> {
    let text = text.trim_matches(['"', '\'']);
    let mut expanded = String::new();
    let mut rest = text;
    while let Some((before, after)) = rest.split_once('$') {
        expanded.push_str(before);
        let is_name = |c: char| c.is_ascii_alphanumeric() || c == '_';
        let (inside, remaining) = match after.strip_prefix('{').and_then(|s| s.split_once('}')) {
            Some(parts) => parts,
            None => after.split_at(after.find(|c| !is_name(c)).unwrap_or(after.len())),
        };
        let (name, modifier) = inside.split_at(inside.find(':').unwrap_or(inside.len()));
        let value = args.get(name).filter(|value| !value.is_empty());
        let value = match (modifier.get(..2), value) {
            (Some(":-"), None) | (Some(":+"), Some(_)) => {
                Cow::Owned(expand(&modifier[2..], args, room)?)
            }
            (Some(":+"), None) => Cow::Borrowed(""),
            (_, value) => Cow::Borrowed(value.map_or("", String::as_str)),
        };
        *room = room.checked_sub(after.len() + value.len()).ok_or_else(|| {
            Error::invalid("the variables in the Dockerfile's ARG and FROM lines grow too large")
        })?;
        expanded.push_str(&value);
        rest = remaining;
    }
    expanded.push_str(rest);
    Ok(expanded)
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
        let outline = outline(MULTI_STAGE, &args).unwrap();
        let names: Vec<&str> = outline.images.iter().map(|i| i.name.as_str()).collect();
        assert_eq!(names, ["alpine:4", "busybox", "nginx:1"]);
        assert_eq!(outline.steps, 7);
        let ids = ["id1", "id2", "id3"].map(str::to_owned);
        let replaced = with_ids(MULTI_STAGE, &outline.images, &ids);
        assert!(replaced.contains("FROM id1 AS Alpine\nRUN --mount=type=bind,from=id2,target"));
        assert!(replaced.contains("FROM alpine\n") && replaced.contains("--from=id3 /a"));
    }

    #[test]
    fn variables_in_names() {
        let args = BTreeMap::from([("A".to_owned(), "x".to_owned())]);
        for (text, expected) in [
            ("$A-1", "x-1"),
            ("${A}y", "xy"),
            ("${B:-z$A}", "zx"),
            ("${A:+q}${B:+q}", "q"),
            ("\"$B\"", ""),
            ("$", ""),
            ("${A", "{A"),
        ] {
            assert_eq!(expand(text, &args, &mut 100).unwrap(), expected, "{text}");
        }
    }

    #[test]
    fn faulty_dockerfiles_are_refused() {
        let doubling = format!("ARG A=x\n{}FROM a\n", "ARG A=$A$A\n".repeat(26));
        let long = "FROM a\n".repeat(MAX_INSTRUCTIONS + 1);
        for (text, expected) in [
            (doubling.as_str(), "grow too large"),
            (long.as_str(), "more than 10000 instructions"),
            ("FROM a\nNOPE x\n", "parse error"),
            ("FROM a\nRUN <<EOF\nls\nEOF\n", "need BuildKit"),
            ("FROM $NONE\n", "should not be blank"),
        ] {
            let error = outline(text, &BTreeMap::new()).unwrap_err().message;
            assert!(error.contains(expected), "{error}");
        }
    }
}
