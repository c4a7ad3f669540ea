//! The monitor's command line.

use std::ffi::OsString;
use std::path::PathBuf;
use std::str::FromStr;

use crate::log_files::Limits;

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Options {
    /// The monitor's directory. Daemons know a monitor by this argument.
    pub bundle: PathBuf,
    /// The process joins a running container.
    pub is_exec: bool,
    pub has_terminal: bool,
    pub stdin: Stdin,
    pub log: Option<PathBuf>,
    /// `None` keeps the whole log.
    pub limits: Option<Limits>,
    /// For the process to inherit: crun does not set that of an exec.
    pub oom_score: Option<i64>,
    /// The command that creates the process. Its last word is the container's id.
    pub runtime: Vec<OsString>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Stdin {
    #[default]
    None,
    /// It closes when the input of a client ends.
    Once,
    Kept,
}

impl Options {
    pub fn to_arguments(&self) -> Vec<OsString> {
        let mut words = vec!["-b".into(), self.bundle.clone().into_os_string()];
        for (flag, is_set) in [
            ("--exec", self.is_exec),
            ("--terminal", self.has_terminal),
            ("--stdin-once", self.stdin == Stdin::Once),
            ("--stdin", self.stdin == Stdin::Kept),
        ] {
            if is_set {
                words.push(flag.into());
            }
        }
        if let Some(log) = &self.log {
            words.extend(["--log".into(), log.into()]);
        }
        if let Some(limits) = self.limits {
            words.push("--limits".into());
            words.push(limits.max_size.to_string().into());
            words.push(limits.max_files.to_string().into());
        }
        if let Some(score) = self.oom_score {
            words.extend(["--oom-score".into(), score.to_string().into()]);
        }
        words.push("--".into());
        words.extend(self.runtime.iter().cloned());
        words
    }

    pub(crate) fn parse(mut words: impl Iterator<Item = OsString>) -> Option<Self> {
        let mut options = Self::default();
        loop {
            match words.next()?.to_str()? {
                "-b" => options.bundle = words.next()?.into(),
                "--exec" => options.is_exec = true,
                "--terminal" => options.has_terminal = true,
                "--stdin-once" => options.stdin = Stdin::Once,
                "--stdin" => options.stdin = Stdin::Kept,
                "--log" => options.log = Some(words.next()?.into()),
                "--limits" => {
                    options.limits = Some(Limits {
                        max_size: number(words.next())?,
                        max_files: number(words.next())?,
                    });
                }
                "--oom-score" => options.oom_score = Some(number(words.next())?),
                "--" => break,
                _ => return None,
            }
        }
        options.runtime = words.collect();
        Some(options)
    }
}

fn number<T: FromStr>(word: Option<OsString>) -> Option<T> {
    word?.to_str()?.parse().ok()
}

#[test]
fn options_survive_the_command_line() {
    for stdin in [Stdin::None, Stdin::Once, Stdin::Kept] {
        let options = Options {
            bundle: "--".into(),
            is_exec: stdin == Stdin::Once,
            has_terminal: stdin == Stdin::Kept,
            stdin,
            log: Some("/a b".into()),
            limits: Some(Limits {
                max_size: 7,
                max_files: 3,
            }),
            oom_score: Some(-5),
            runtime: vec!["runc".into(), "--log".into(), "id".into()],
        };
        let words = options.to_arguments().into_iter();
        assert_eq!(Options::parse(words), Some(options));
    }
}
