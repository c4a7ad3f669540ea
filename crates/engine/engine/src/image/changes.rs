//! Applies Dockerfile instructions to an image's configuration, for builds and for `--change` of `docker import` and `commit`.

use std::path::Path;

use engine_types::container::{Config, HealthConfig};
use engine_types::syntax::parse_duration;
use engine_types::{Empty, Error, PortSet, Result};

use super::variables::{EXPANSION_LIMIT, Variables, expand, split_words};
use crate::files::root::absolute;
use crate::runtime::signal;

/// Applies the instructions in `changes`, one on each line. Variables come from `config`, or else from `inherited`.
pub(crate) fn apply(config: &mut Config, inherited: &[String], changes: &str) -> Result<()> {
    let mut room = EXPANSION_LIMIT;
    let changes = changes.replace("\\\n", "");
    let lines = changes.lines().map(str::trim);
    for line in lines.filter(|line| !line.is_empty() && !line.starts_with('#')) {
        let env = inherited.iter().chain(config.env.iter().flatten());
        let pairs = env.filter_map(|variable| variable.split_once('='));
        let variables = pairs
            .map(|(name, value)| (name.into(), value.into()))
            .collect();
        let (instruction, rest) = line.split_once(char::is_whitespace).unwrap_or((line, ""));
        let name = instruction.to_ascii_uppercase();
        if rest.trim().is_empty() {
            return Err(Error::invalid(format!(
                "{instruction} requires at least one argument"
            )));
        }
        if name == "SHELL" {
            return Err(invalid_command(&name));
        }
        apply_line(
            config,
            &name,
            rest.trim(),
            &mut Words::new(variables, '\\', &mut room),
        )?;
    }
    Ok(())
}

fn invalid_command(name: &str) -> Error {
    Error::invalid(format!("{name} is not a valid change command"))
}

/// Returns the arguments as the history shows them.
fn apply_line(
    config: &mut Config,
    name: &str,
    rest: &str,
    words: &mut Words<'_>,
) -> Result<String> {
    let listed = |pairs: &[(String, String)]| {
        Vec::from_iter(pairs.iter().map(|(key, value)| format!("{key}={value}"))).join(" ")
    };
    Ok(match name {
        "CMD" | "ENTRYPOINT" => {
            let in_shell = || [shell(config), vec![rest.to_owned()]].concat();
            let command = command_list(rest).unwrap_or_else(in_shell);
            let quoted = Vec::from_iter(command.iter().map(|word| format!("{word:?}")));
            if name == "CMD" {
                config.cmd = Some(command);
            } else {
                config.entrypoint = Some(command);
            }
            format!("[{}]", quoted.join(" "))
        }
        "SHELL" => {
            let list = command_list(rest).filter(|list| !list.is_empty());
            let list = list
                .ok_or_else(|| Error::invalid("SHELL requires the arguments to be in JSON form"))?;
            format!("[{}]", config.shell.insert(list).join(" "))
        }
        "ENV" => {
            let pairs = words.pairs(rest)?;
            let env = config.env.get_or_insert_default();
            for (key, value) in &pairs {
                let variable = format!("{key}={value}");
                match env
                    .iter_mut()
                    .find(|have| have.split('=').next() == Some(key))
                {
                    Some(have) => *have = variable,
                    None => env.push(variable),
                }
            }
            listed(&pairs)
        }
        "LABEL" => {
            let pairs = words.pairs(rest)?;
            config.labels.get_or_insert_default().extend(pairs.clone());
            listed(&pairs)
        }
        "EXPOSE" => {
            let text = words.whole(rest)?;
            // As with Docker, the host's part of `8080:80` is ignored.
            let names = text
                .split_whitespace()
                .filter_map(|port| port.rsplit(':').next());
            let ports = PortSet::from_iter(names.map(|port| (port, Empty {})));
            if let Some(port) = ports.invalid_names().next() {
                return Err(Error::invalid(format!("invalid containerPort: {port}")));
            }
            let mut protocols = ports.ranges().map(|range| range.rest.trim_prefix('/'));
            if let Some(unknown) = protocols.find(|name| !matches!(*name, "tcp" | "udp" | "sctp")) {
                return Err(Error::invalid(format!("invalid proto: {unknown}")));
            }
            config
                .exposed_ports
                .get_or_insert_default()
                .extend(ports.iter());
            let mut written = Vec::from_iter(text.split_whitespace());
            written.sort_unstable();
            written.join(" ")
        }
        "VOLUME" => {
            let plain = || rest.split_whitespace().map(str::to_owned).collect();
            let mut paths = Vec::new();
            for path in command_list(rest).unwrap_or_else(plain) {
                let path = words.whole(path.trim())?;
                if path.is_empty() {
                    return Err(Error::invalid(
                        "VOLUME specified can not be an empty string",
                    ));
                }
                config
                    .volumes
                    .get_or_insert_default()
                    .insert(path.clone(), Empty {});
                paths.push(path);
            }
            format!("[{}]", paths.join(" "))
        }
        "USER" => {
            config.user = words.whole(rest)?;
            config.user.clone()
        }
        "WORKDIR" => {
            let written = words.whole(rest)?;
            if written.is_empty() {
                return Err(Error::invalid(format!("WORKDIR {rest} is empty")));
            }
            let path = Path::new(&config.working_dir).join(written);
            config.working_dir = absolute(&path).display().to_string();
            config.working_dir.clone()
        }
        "STOPSIGNAL" => {
            config.stop_signal = words.whole(rest)?;
            signal::parse(&config.stop_signal)?;
            config.stop_signal.clone()
        }
        "ONBUILD" => {
            config
                .on_build
                .get_or_insert_default()
                .push(rest.to_owned());
            rest.to_owned()
        }
        "HEALTHCHECK" => {
            config.healthcheck = Some(healthcheck(rest)?);
            rest.to_owned()
        }
        other => return Err(invalid_command(other)),
    })
}

/// Returns the shell for commands that are not JSON lists.
pub fn shell(config: &Config) -> Vec<String> {
    let own = config.shell.clone().filter(|shell| !shell.is_empty());
    own.unwrap_or_else(|| vec!["/bin/sh".to_owned(), "-c".to_owned()])
}

fn command_list(text: &str) -> Option<Vec<String>> {
    text.starts_with('[')
        .then(|| serde_json::from_str(text).ok())
        .flatten()
}

/// Reads words with the variables that an instruction sees.
pub struct Words<'a> {
    variables: Variables,
    escape: char,
    room: &'a mut usize,
}

impl<'a> Words<'a> {
    /// `room` is what is left of [`EXPANSION_LIMIT`].
    pub fn new(variables: Variables, escape: char, room: &'a mut usize) -> Self {
        let swapped = variables
            .into_iter()
            .map(|(name, value)| (name, swap(&value, escape)));
        Self {
            variables: swapped.collect(),
            escape,
            room,
        }
    }

    /// Applies an instruction that only changes the configuration. Returns it as the history shows it.
    pub fn apply(&mut self, config: &mut Config, name: &str, arguments: &str) -> Result<String> {
        Ok(format!(
            "{name} {}",
            apply_line(config, name, arguments, self)?
        ))
    }

    /// Parses `key=value key="a value"`, or the old form `key value`.
    fn pairs(&mut self, text: &str) -> Result<Vec<(String, String)>> {
        let swapped = swap(text, self.escape);
        let words = Vec::from_iter(split_words(&swapped).map(|word| swap(word, self.escape)));
        if !words.first().is_some_and(|first| first.contains('=')) {
            let (key, value) = text
                .split_once(char::is_whitespace)
                .ok_or_else(|| Error::invalid(format!("{text} must have two arguments")))?;
            return Ok(vec![(self.whole(key)?, self.whole(value.trim())?)]);
        }
        let pair = |word: &str| match word.split_once('=') {
            Some((key, value)) if !key.is_empty() => Ok((self.whole(key)?, self.whole(value)?)),
            _ => Err(Error::invalid(format!(
                "{word:?} must be of the form name=value"
            ))),
        };
        words.iter().map(String::as_str).map(pair).collect()
    }

    pub fn whole(&mut self, text: &str) -> Result<String> {
        let expanded = expand(&swap(text, self.escape), &self.variables, self.room)?;
        Ok(swap(&expanded, self.escape))
    }
}

/// Lets a backslash and a Dockerfile's own escape character change places, because the reader of words knows only the first.
fn swap(text: &str, escape: char) -> String {
    let swapped = |c| match c {
        '\\' => escape,
        c if c == escape => '\\',
        c => c,
    };
    text.chars().map(swapped).collect()
}

/// Parses `[--interval=30s …] CMD …` or `NONE`.
fn healthcheck(text: &str) -> Result<HealthConfig> {
    let mut health = HealthConfig::default();
    let mut rest = text;
    while let Some(flag) = rest.strip_prefix("--") {
        let (flag, after) = flag.split_once(char::is_whitespace).unwrap_or((flag, ""));
        rest = after.trim_start();
        let (name, value) = flag.split_once('=').unwrap_or((flag, ""));
        let invalid = || Error::invalid(format!("invalid HEALTHCHECK flag --{flag}"));
        let is_allowed = |nanos: &i64| *nanos == 0 || *nanos >= 1_000_000;
        let duration = || parse_duration(value).filter(is_allowed).ok_or_else(invalid);
        match name {
            "interval" => health.interval = duration()?,
            "timeout" => health.timeout = duration()?,
            "start-period" => health.start_period = duration()?,
            "start-interval" => health.start_interval = duration()?,
            "retries" => {
                health.retries = value.parse().ok().filter(|n| *n >= 0).ok_or_else(invalid)?
            }
            _ => return Err(invalid()),
        }
    }
    let (kind, command) = rest.split_once(char::is_whitespace).unwrap_or((rest, ""));
    health.test = Some(match kind.to_ascii_uppercase().as_str() {
        "NONE" => vec!["NONE".to_owned()],
        "CMD" => match command_list(command.trim()) {
            Some(list) => std::iter::once("CMD".to_owned()).chain(list).collect(),
            None => vec!["CMD-SHELL".to_owned(), command.trim().to_owned()],
        },
        other => {
            return Err(Error::invalid(format!(
                "unknown type {other:?} in HEALTHCHECK (try CMD)"
            )));
        }
    });
    Ok(health)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn applies_instructions() {
        let mut config = Config::default();
        for change in [
            "CMD [\"sleep\", \"1\"]",
            "ENTRYPOINT exec top -b",
            "ENV A=1 B=\"two words\"",
            "ENV A 3",
            "EXPOSE 80 53/udp",
            "LABEL x=y",
            "HEALTHCHECK --interval=1m30s --retries=2 CMD true",
        ] {
            apply(&mut config, &[], change).unwrap();
        }
        assert_eq!(config.cmd, Some(vec!["sleep".into(), "1".into()]));
        assert_eq!(config.entrypoint.unwrap()[2], "exec top -b");
        assert_eq!(config.env.unwrap(), ["A=3", "B=two words"]);
        assert_eq!(
            config.exposed_ports.unwrap().names().collect::<Vec<_>>(),
            ["80/tcp", "53/udp"]
        );
        let health = config.healthcheck.unwrap();
        assert_eq!((health.interval, health.retries), (90_000_000_000, 2));
        assert!(apply(&mut Config::default(), &[], "RUN x").is_err());
    }

    #[test]
    fn variables_are_replaced_where_a_dockerfile_has_them() {
        let mut config = Config::default();
        let changes = r#"
            ENV PATH=/x:$PATH A='$PATH' B="\$PATH ${NONE:-a b}" \
                PORT=80
            USER ${PORT}0
            WORKDIR /app
            WORKDIR ../srv/$PORT
            EXPOSE $PORT
            CMD echo $PORT"#;
        apply(&mut config, &["PATH=/bin".to_owned()], changes).unwrap();
        let env = ["PATH=/x:/bin", "A=$PATH", "B=$PATH a b", "PORT=80"];
        assert_eq!(config.env.unwrap(), env);
        assert_eq!((&*config.user, &*config.working_dir), ("800", "/srv/80"));
        assert_eq!(
            config.exposed_ports.unwrap().names().collect::<Vec<_>>(),
            ["80/tcp"]
        );
        assert_eq!(config.cmd.unwrap()[2], "echo $PORT");
        let doubling = format!("ENV A=x\n{}", "ENV A=$A$A\n".repeat(26));
        let error = apply(&mut Config::default(), &[], &doubling).unwrap_err();
        assert!(error.message.contains("grow too large"), "{error}");
    }
}
