//! Reads a page of the documentation: the commands that it shows, with their output, and the files that it has the reader write.
//!
//! ````text
//!   <!-- lab: 2,1 swarm -->          what the commands below need, see `Reader::prepare_lab`
//!   ```console                       commands behind a prompt, `$` or `h2$`, each with its output; `…` stands for anything
//!   ```json /etc/docker/daemon.json  a file, which a command below has to use
//!   ```text                          a picture, or text of another kind: no commands
//!   <!-- not run: it takes hours --> the block below is an exception, with its reason
//! ````
//!
//! Any other block of code is an error, so that no example escapes the test. A command runs once,
//! unless it ends with the comment [`WAITS`].

/// Tells the reader, and the test, to repeat a command until it prints what the page shows.
pub const WAITS: &str = "# may take a moment";

#[derive(Debug, PartialEq)]
pub enum Part {
    Lab(String),
    File { path: String, text: String },
    Command(Command),
}

#[derive(Debug, PartialEq)]
pub struct Command {
    pub line: usize,
    /// Where the command runs; empty if the prompt names no host.
    pub host: String,
    pub text: String,
    pub output: Vec<String>,
}

impl Command {
    pub fn waits(&self) -> bool {
        self.text.ends_with(WAITS)
    }
}

/// Returns an error that begins with the line's number if something on the page would not be checked.
pub fn parse(page: &str) -> Result<Vec<Part>, String> {
    let mut parts = Vec::new();
    let mut lines = (1..).zip(page.lines());
    let (mut is_exception, mut previous) = (false, "");
    while let Some((number, line)) = lines.next() {
        if let Some(arguments) = comment(line, "lab: ") {
            parts.push(Part::Lab(arguments.to_owned()));
        } else if comment(line, "not run: ").is_some() {
            is_exception = true;
        } else if let Some(kind) = line.trim_start().strip_prefix("```") {
            let block: Vec<_> = lines.by_ref().take_while(|(_, l)| *l != "```").collect();
            if !std::mem::take(&mut is_exception) {
                let new = read_block(kind, &block).map_err(|why| format!("{number}: {why}"))?;
                parts.extend(new);
            }
        } else if line.starts_with("    ") && previous.is_empty() {
            return Err(format!("{number}: indented code: use a block with ```"));
        }
        previous = line;
    }
    match unused_file(&parts) {
        Some(path) => Err(format!("0: no command below uses the file {path}")),
        None => Ok(parts),
    }
}

fn comment<'a>(line: &'a str, keyword: &str) -> Option<&'a str> {
    let text = line.strip_circumfix("<!-- ", " -->")?;
    text.strip_prefix(keyword).filter(|rest| !rest.is_empty())
}

fn read_block(kind: &str, block: &[(usize, &str)]) -> Result<Vec<Part>, &'static str> {
    match kind.split_whitespace().collect::<Vec<_>>()[..] {
        ["console"] => Ok(read_commands(block)?
            .into_iter()
            .map(Part::Command)
            .collect()),
        ["text"] if !block.iter().any(|(_, line)| looks_like_command(line)) => Ok(Vec::new()),
        ["text"] => Err("commands in a text block: make it a console block"),
        [_, path] => {
            let text = block.iter().map(|(_, line)| format!("{line}\n")).collect();
            let path = path.to_owned();
            Ok(vec![Part::File { path, text }])
        }
        _ => Err("a block that is not run: want console, text, or a language and a file's name"),
    }
}

fn read_commands(block: &[(usize, &str)]) -> Result<Vec<Command>, &'static str> {
    let mut commands: Vec<Command> = Vec::new();
    for &(line, text) in block {
        if let Some((host, text)) = split_prompt(text) {
            commands.push(Command {
                line,
                host: host.to_owned(),
                text: text.to_owned(),
                output: Vec::new(),
            });
            continue;
        }
        let last = commands.last_mut().ok_or("output without a command")?;
        match last.text.strip_suffix('\\') {
            Some(start) if last.output.is_empty() => last.text = format!("{start}{}", text.trim()),
            _ => last.output.push(text.to_owned()),
        }
    }
    match commands.is_empty() {
        true => Err("a console block without a command: begin its line with $"),
        false => Ok(commands),
    }
}

/// `h2$ docker ps` is the command `docker ps` on `h2`.
fn split_prompt(line: &str) -> Option<(&str, &str)> {
    let (host, text) = line.split_once("$ ")?;
    let is_name = host.bytes().all(|b| b.is_ascii_alphanumeric());
    is_name.then_some((host, text))
}

fn looks_like_command(line: &str) -> bool {
    let programs = ["docker", "pontoon", "make", "nft", "systemctl", "curl"];
    let first = line.split_whitespace().next().unwrap_or_default();
    split_prompt(line.trim()).is_some() || programs.contains(&first)
}

/// The first file that no command or file behind it uses. The daemon reads `daemon.json` when it is started.
fn unused_file(parts: &[Part]) -> Option<&str> {
    parts.iter().enumerate().find_map(|(i, part)| {
        let Part::File { path, .. } = part else {
            return None;
        };
        let uses = |part: &Part| match part {
            Part::Command(command) => {
                let starts_daemon = command.text.starts_with("systemctl");
                command.text.contains(path) || (path.ends_with("daemon.json") && starts_daemon)
            }
            Part::File { text, .. } => text.contains(path),
            Part::Lab(_) => false,
        };
        (!parts[i + 1..].iter().any(uses)).then_some(path.as_str())
    })
}

/// Whether a command has printed what the page shows. Only words count, not the space between them.
pub fn matches(expected: &[String], actual: &str) -> bool {
    let words = |line: &str| line.split_whitespace().collect::<Vec<_>>().join(" ");
    let expected: Vec<_> = expected.iter().map(|line| words(line)).collect();
    let actual: Vec<_> = actual.trim_end().lines().map(words).collect();
    lines_match(&expected, &actual)
}

fn lines_match(expected: &[String], actual: &[String]) -> bool {
    match expected {
        [] => actual.is_empty(),
        [any, rest @ ..] if any == "…" => {
            (0..=actual.len()).any(|skipped| lines_match(rest, &actual[skipped..]))
        }
        [first, rest @ ..] => actual
            .split_first()
            .is_some_and(|(line, left)| line_matches(first, line) && lines_match(rest, left)),
    }
}

fn line_matches(expected: &str, actual: &str) -> bool {
    let Some((start, rest)) = expected.split_once('…') else {
        return expected == actual;
    };
    actual.strip_prefix(start).is_some_and(|left| {
        let mut ends = left.char_indices().map(|(i, _)| i).chain([left.len()]);
        ends.any(|i| line_matches(rest, &left[i..]))
    })
}
