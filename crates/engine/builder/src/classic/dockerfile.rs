//! Divides a Dockerfile into its instructions, and refuses those that the classic builder cannot carry out.

use engine::toolkit::syntax::split_words;
use engine_types::{Error, Result};

const MAX_INSTRUCTIONS: usize = 10_000;

/// The instructions with their flags. The engine reads those of `HEALTHCHECK`, and `ONBUILD` has none of its own.
const INSTRUCTIONS: [(&str, &[&str]); 18] = [
    ("ADD", &["chmod", "chown"]),
    ("ARG", &[]),
    ("CMD", &[]),
    ("COPY", &["chmod", "chown", "from"]),
    ("ENTRYPOINT", &[]),
    ("ENV", &[]),
    ("EXPOSE", &[]),
    ("FROM", &["platform"]),
    ("HEALTHCHECK", &[]),
    ("LABEL", &[]),
    ("MAINTAINER", &[]),
    ("ONBUILD", &[]),
    ("RUN", &[]),
    ("SHELL", &[]),
    ("STOPSIGNAL", &[]),
    ("USER", &[]),
    ("VOLUME", &[]),
    ("WORKDIR", &[]),
];

#[rustfmt::skip]
const FLAGS_OF_BUILDKIT: [&str; 10] =
    ["checksum", "device", "exclude", "keep-git-dir", "link", "mount", "network", "parents", "security", "unpack"];

#[derive(Debug)]
pub(super) struct Dockerfile {
    pub escape: char,
    pub instructions: Vec<Instruction>,
}

#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct Instruction {
    /// In upper case.
    pub name: String,
    flags: Vec<(String, String)>,
    /// The text after the flags.
    pub arguments: String,
    /// All of it, on one line.
    pub text: String,
}

impl Dockerfile {
    /// Reads up to the end of the stage `target`, unless that is empty. Later stages may be written for BuildKit.
    pub fn parse(text: &str, target: &str) -> Result<Self> {
        let escape = escape_of(text)?;
        let mut instructions = Vec::new();
        let is_code = |(_, line): &(usize, &str)| {
            !matches!(line.trim_start().chars().next(), None | Some('#'))
        };
        let mut lines = (1..).zip(text.lines()).filter(is_code);
        let mut has_stage = false;
        let mut has_target = false;
        while let Some((number, mut line)) = lines.next() {
            let mut whole = String::new();
            while let Some(start) = continued(line, escape) {
                whole += start;
                line = lines.next().map_or("", |(_, line)| line);
            }
            whole += line;
            let at_line =
                |error: Error| error.context(format!("dockerfile parse error on line {number}"));
            let instruction = Instruction::parse(whole.trim()).map_err(at_line)?;
            if has_target && instruction.name == "FROM" {
                break;
            }
            has_target |= instruction
                .stage_name()
                .is_some_and(|name| name.eq_ignore_ascii_case(target));
            has_stage |= instruction.name == "FROM";
            if !has_stage && instruction.name != "ARG" {
                return Err(at_line(Error::invalid("no build stage in current context")));
            }
            instructions.push(instruction);
            if instructions.len() > MAX_INSTRUCTIONS {
                return Err(Error::invalid(format!(
                    "the Dockerfile has more than {MAX_INSTRUCTIONS} instructions"
                )));
            }
        }
        if instructions.is_empty() {
            return Err(Error::invalid("file with no instructions"));
        }
        if !target.is_empty() && !has_target {
            return Err(Error::invalid(format!(
                "target stage {target:?} could not be found"
            )));
        }
        Ok(Self {
            escape,
            instructions,
        })
    }
}

/// Reads the directives at the top, such as ``# escape=` ``.
fn escape_of(text: &str) -> Result<char> {
    let directives = text.lines().map_while(|line| {
        let (name, value) = line.trim().strip_prefix('#')?.split_once('=')?;
        let name = name.trim().to_ascii_lowercase();
        matches!(&*name, "syntax" | "escape" | "check").then_some((name, value.trim()))
    });
    match directives.filter(|(name, _)| name == "escape").last() {
        None | Some((_, "\\")) => Ok('\\'),
        Some((_, "`")) => Ok('`'),
        Some((_, other)) => Err(Error::invalid(format!(
            "invalid escape token '{other}' does not match ` or \\"
        ))),
    }
}

/// The line without its last character, if that joins it to the next one.
fn continued(line: &str, escape: char) -> Option<&str> {
    let start = line
        .trim_end_matches([' ', '\t', '\r'])
        .strip_suffix(escape)?;
    (!start.ends_with(escape)).then_some(start)
}

impl Instruction {
    pub fn parse(text: &str) -> Result<Self> {
        let (written, rest) = text.split_once(char::is_whitespace).unwrap_or((text, ""));
        let name = written.to_ascii_uppercase();
        let Some((_, known)) = INSTRUCTIONS.iter().find(|(known, _)| *known == name) else {
            return Err(Error::invalid(format!(
                "unknown instruction: {written:.100}"
            )));
        };
        let mut rest = rest.trim_start();
        let mut flags: Vec<(String, String)> = Vec::new();
        while name != "HEALTHCHECK"
            && let Some(word) = split_words(rest).next()
            && let Some(flag) = word.strip_prefix("--")
        {
            rest = rest[word.len()..].trim_start();
            if flag.is_empty() {
                break;
            }
            let (flag, value) = flag.split_once('=').unwrap_or((flag, ""));
            if FLAGS_OF_BUILDKIT.contains(&flag) {
                return Err(needs_buildkit(&format!("{name} --{flag}")));
            }
            if !known.contains(&flag) {
                return Err(Error::invalid(format!(
                    "unknown flag of {name}: --{flag:.100}"
                )));
            }
            if value.is_empty() || flags.iter().any(|(earlier, _)| earlier == flag) {
                return Err(Error::invalid(format!(
                    "{name} --{flag} needs exactly one value"
                )));
            }
            flags.push((flag.to_owned(), value.to_owned()));
        }
        let instruction = Self {
            name,
            flags,
            arguments: rest.to_owned(),
            text: text.to_owned(),
        };
        instruction.check_arguments()?;
        Ok(instruction)
    }

    fn check_arguments(&self) -> Result<()> {
        let name = self.name.as_str();
        let words = Vec::from_iter(split_words(&self.arguments));
        if words.is_empty() {
            return Err(Error::invalid(format!(
                "{name} requires at least one argument"
            )));
        }
        if name == "FROM" && words.len() > 1 && !self.stage_name().is_some_and(is_stage_name) {
            return Err(Error::invalid(
                "FROM takes an image, and perhaps AS and a name that begins with a letter",
            ));
        }
        if name == "ONBUILD" {
            // Its flags are for the builder that will carry it out.
            return check_trigger(&self.arguments);
        }
        let is_document = |word: &&&str| {
            let name = word
                .trim_start_matches(|c: char| c.is_ascii_digit())
                .strip_prefix("<<");
            name.is_some_and(|name| !name.is_empty() && !name.contains('<'))
        };
        if matches!(name, "ADD" | "COPY" | "RUN")
            && self.list().is_none()
            && let Some(document) = words.iter().find(is_document)
        {
            return Err(needs_buildkit(&format!(
                "a here-document ({document:.100})"
            )));
        }
        Ok(())
    }

    /// Parses what follows an `ONBUILD`.
    pub fn parse_trigger(text: &str) -> Result<Self> {
        check_trigger(text)?;
        Self::parse(text)
    }

    /// A `LABEL` with exactly this key and value.
    pub fn label(key: &str, value: &str, escape: char) -> Self {
        let quoted = |text: &str| {
            let is_special = |c: char| c == escape || matches!(c, '"' | '$');
            let escaped = text
                .chars()
                .flat_map(|c| is_special(c).then_some(escape).into_iter().chain([c]));
            format!("\"{}\"", String::from_iter(escaped))
        };
        Self {
            name: "LABEL".to_owned(),
            flags: Vec::new(),
            arguments: format!("{}={}", quoted(key), quoted(value)),
            text: format!("LABEL {key}={value}"),
        }
    }

    pub fn flag(&self, name: &str) -> Option<&str> {
        let (_, value) = self.flags.iter().find(|(own, _)| own == name)?;
        Some(value)
    }

    /// The arguments, if they are a JSON list.
    pub fn list(&self) -> Option<Vec<String>> {
        serde_json::from_str(&self.arguments).ok()
    }

    /// The name in `FROM image AS name`.
    pub fn stage_name(&self) -> Option<&str> {
        match Vec::from_iter(self.arguments.split_whitespace())[..] {
            [_, word, name] if self.name == "FROM" && word.eq_ignore_ascii_case("as") => Some(name),
            _ => None,
        }
    }
}

fn check_trigger(text: &str) -> Result<()> {
    let name = text
        .split_whitespace()
        .next()
        .unwrap_or_default()
        .to_ascii_uppercase();
    if matches!(&*name, "FROM" | "MAINTAINER" | "ONBUILD") {
        return Err(Error::invalid(format!(
            "{name} isn't allowed as an ONBUILD trigger"
        )));
    }
    Ok(())
}

fn is_stage_name(name: &str) -> bool {
    name.starts_with(|c: char| c.is_ascii_alphabetic())
        && name
            .chars()
            .all(|c| c.is_ascii_alphanumeric() || matches!(c, '-' | '_' | '.'))
}

pub(super) fn needs_buildkit(feature: &str) -> Error {
    Error::invalid(format!("{feature} needs BuildKit: build with buildx"))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn texts(dockerfile: &str) -> Vec<String> {
        let parsed = Dockerfile::parse(dockerfile, "").unwrap();
        Vec::from_iter(parsed.instructions.into_iter().map(|one| one.text))
    }

    #[test]
    fn lines_are_joined_across_comments_and_empty_lines() {
        let dockerfile = "# syntax=x\r\n  from a\r\nRUN one \\ \r\n  # why\r\n\r\n  two\\\r\nthree\nRUN a\\\\\nRUN end \\";
        assert_eq!(
            texts(dockerfile),
            ["from a", "RUN one   twothree", "RUN a\\\\", "RUN end"]
        );
        assert_eq!(
            texts("#escape = `\nFROM a\nRUN c:\\ `\n d\nRUN e\\"),
            ["FROM a", "RUN c:\\  d", "RUN e\\"]
        );
        assert_eq!(
            texts("# first\n#escape=`\nFROM a\nRUN b`"),
            ["FROM a", "RUN b`"]
        );
    }

    #[test]
    fn stages_after_the_target_are_not_read() {
        let text = "FROM a AS app\nRUN b\nFROM app AS dev\nRUN --mount=x <<END\nnope\nEND";
        assert_eq!(
            Dockerfile::parse(text, "App").unwrap().instructions.len(),
            2
        );
        assert!(Dockerfile::parse(text, "dev").is_err());
        let error = Dockerfile::parse("FROM a", "app").unwrap_err();
        assert!(error.message.contains("could not be found"), "{error}");
    }

    #[test]
    fn mistakes_are_named_with_their_line() {
        for (line, expected) in [
            ("NOPE x", "line 2: unknown instruction: NOPE"),
            ("COPY --form=a b c", "unknown flag of COPY: --form"),
            (
                "COPY --from=a --from=b c d",
                "COPY --from needs exactly one value",
            ),
            (
                "RUN --mount=type=cache,target=/x true",
                "RUN --mount needs BuildKit",
            ),
            ("RUN cat <<EOF", "a here-document (<<EOF) needs BuildKit"),
            ("FROM a AS 1st", "a name that begins with a letter"),
            ("ONBUILD FROM a", "FROM isn't allowed"),
            ("WORKDIR", "WORKDIR requires at least one argument"),
        ] {
            let error = Dockerfile::parse(&format!("FROM a\n{line}"), "").unwrap_err();
            assert!(error.message.contains(expected), "{line}: {error}");
        }
        texts("FROM a\nRUN echo '<<EOF' $((1<<2)); cat <<<text\nONBUILD RUN --mount=x y");
    }
}
