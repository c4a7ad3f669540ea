//! Calls OCI runtimes (`runc` and the like) through their command line.

use std::collections::BTreeMap;
use std::os::fd::OwnedFd;
use std::os::unix::fs::MetadataExt as _;
use std::path::PathBuf;
use std::time::Duration;

use arc_swap::ArcSwap;
use engine_types::{Error, Result};
use parking_lot::Mutex;
use serde_json::Value;
use subprocess::Call;
use tokio::process::Command;

use super::programs::find_program;
use super::runc_escapes::{RUNC_ADVICE, runc_escapes};
use super::{cgroup, plain_runc};
use crate::config::Config;
use crate::error::{Doing, blocking};
use crate::files::directory::remove_dir;
use crate::user_namespace::in_user_namespace;

/// How long a runtime may take for one command.
const LIMIT: Duration = Duration::from_secs(60);

const CRUN: &str = "crun";

pub(crate) struct Runtimes {
    pub(crate) config: ArcSwap<Config>,
    /// Folder where the runtimes keep their state.
    pub(crate) root: PathBuf,
    /// Held for reading while a cgroup is being created: the empty parent group must not be removed then.
    pub(crate) cgroups: tokio::sync::RwLock<()>,
    /// Cached output, by program and argument.
    answers: Mutex<BTreeMap<(Program, &'static str), String>>,
    /// Whether a program is built from runc's source.
    plain: Mutex<BTreeMap<Program, bool>>,
    escapes: Mutex<BTreeMap<Program, Vec<&'static str>>>,
}

/// One version of a runtime's program. A package may replace it while the daemon runs.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct Program {
    path: PathBuf,
    inode: u64,
    changed: (i64, i64),
}

impl Program {
    fn at(path: PathBuf) -> Option<Self> {
        let file = path.metadata().ok()?;
        Some(Self {
            path,
            inode: file.ino(),
            changed: (file.ctime(), file.ctime_nsec()),
        })
    }
}

impl Runtimes {
    pub fn new(config: &Config) -> Self {
        Self {
            root: config.exec_root.join("runtime"),
            config: ArcSwap::from_pointee(config.clone()),
            cgroups: tokio::sync::RwLock::default(),
            answers: Mutex::default(),
            plain: Mutex::default(),
            escapes: Mutex::default(),
        }
    }

    pub fn reload(&self, config: Config) {
        self.config.store(config.into());
        self.answers.lock().clear();
    }

    /// Asks a runtime about itself, until it has answered. The answer is empty if it does not know the argument.
    async fn ask(&self, runtime: &str, argument: &'static str) -> String {
        let Some(program) = self.binary(runtime).ok().and_then(Program::at) else {
            return String::new();
        };
        let question = (program, argument);
        if let Some(known) = self.answers.lock().get(&question) {
            return known.clone();
        }
        let Ok(answer) = self.run(runtime, &[argument]).await else {
            return String::new();
        };
        self.answers.lock().insert(question, answer.clone());
        answer
    }

    pub async fn has_mount_option(&self, runtime: &str, option: &str) -> bool {
        let answer = self.ask(runtime, "features").await;
        let features: Value = serde_json::from_str(&answer).unwrap_or_default();
        let options = features["mountOptions"].as_array();
        options.is_some_and(|options| options.iter().any(|known| known == option))
    }

    /// Chooses the runtime of a new container that names none. crun is the faster one.
    pub async fn for_new_container(&self, allows_crun: bool) -> String {
        let config = self.config.load_full();
        if config.prefers_crun
            && allows_crun
            && cgroup::is_v2()
            && !in_user_namespace()
            && self.binary(CRUN).is_ok()
            && can_replace_runc(&self.ask(CRUN, "--version").await)
        {
            return CRUN.to_owned();
        }
        config.default_runtime.clone()
    }

    /// The program of a runtime. An empty name means the default runtime.
    pub fn binary(&self, name: &str) -> Result<PathBuf> {
        let config = self.config.load();
        let name = match name {
            "" => &config.default_runtime,
            name => name,
        };
        let binary = config
            .runtimes
            .get(name)
            .ok_or_else(|| Error::invalid(format!("unknown or invalid runtime name: {name}")))?;
        find_program(binary).ok_or_else(|| {
            Error::system(format!("runtime {name:?}: there is no program {binary:?}"))
        })
    }

    /// The program of a runtime that is to start a container or a build. The first call for a program blocks while it is examined.
    pub fn safe_binary(&self, name: &str) -> Result<PathBuf> {
        let path = self.binary(name)?;
        // Whoever asks for another runtime than the default has named it.
        if !self.config.load().refuses_escapes || self.binary("").ok().as_ref() != Some(&path) {
            return Ok(path);
        }
        let Some(program) = Program::at(path.clone()) else {
            return Ok(path);
        };
        let known = self.escapes.lock().get(&program).cloned();
        let escapes = known.unwrap_or_else(|| runc_escapes(&path));
        self.escapes.lock().insert(program, escapes.clone());
        if escapes.is_empty() {
            return Ok(path);
        }
        Err(Error::system(format!(
            "{} has known escapes ({}): {RUNC_ADVICE}",
            path.display(),
            escapes.join(", ")
        )))
    }

    /// Whether a runtime needs none of the precautions for crun. Some hosts install crun as `runc`.
    pub async fn is_runc(&self, name: &str) -> bool {
        self.runc_version(name).await.is_some()
    }

    /// The output of `runc --version`, if the runtime is runc.
    pub async fn runc_version(&self, name: &str) -> Option<String> {
        if name != "runc" {
            return None;
        }
        let version = self.ask(name, "--version").await;
        version.starts_with("runc version").then_some(version)
    }

    /// Whether the runtime is runc itself, and no wrapper that is installed in its place.
    pub async fn is_plain_runc(&self, name: &str) -> bool {
        if name != "runc" {
            return false;
        }
        let Some(program) = self.binary(name).ok().and_then(Program::at) else {
            return false;
        };
        if let Some(known) = self.plain.lock().get(&program) {
            return *known;
        }
        let path = program.path.clone();
        let read = blocking(move || plain_runc::is_built_from_runc(&path).doing("read runc"));
        let Ok(is_plain) = read.await else {
            return false;
        };
        self.plain.lock().insert(program, is_plain);
        is_plain
    }

    /// Lets the process of a created container run its command.
    pub async fn start(
        &self,
        runtime: &str,
        id: &str,
        spec: &Value,
        process: &OwnedFd,
    ) -> Result<()> {
        if spec.get("hooks").is_none() && self.is_plain_runc(runtime).await {
            let state_dir = self.state_dir(id);
            let started = tokio::time::timeout(LIMIT, plain_runc::start(&state_dir, process)).await;
            let is_late = |_| Error::system("the container's process does not start");
            if started.map_err(is_late)?? {
                return Ok(());
            }
        }
        self.run(runtime, &["start", id]).await.map(drop)
    }

    /// Completes a [`Self::start`] during which the former daemon has died.
    pub async fn finish_start(&self, runtime: &str, id: &str, pid: i32) {
        if self.is_plain_runc(runtime).await
            && let Err(error) = plain_runc::finish_start(&self.state_dir(id), pid)
        {
            tracing::debug!(id, %error, "cannot tell whether a container has started");
        }
    }

    /// Whether crun has created a container, under whatever name or wrapper. Only crun writes this file.
    pub fn was_created_by_crun(&self, id: &str) -> bool {
        self.state_dir(id).join("status").exists()
    }

    /// The runtime's folder for a container, which exists from `create` to `delete`.
    pub fn state_dir(&self, id: &str) -> PathBuf {
        self.root.join(id)
    }

    /// Runs `<runtime> <args>` and returns its output. The error is the text that the runtime printed.
    pub async fn run(&self, runtime: &str, args: &[&str]) -> Result<String> {
        self.run_with_input(runtime, args, None).await
    }

    pub async fn run_with_input(
        &self,
        runtime: &str,
        args: &[&str],
        input: Option<&[u8]>,
    ) -> Result<String> {
        let mut command = Command::new(self.binary(runtime)?);
        command
            .args(["--root".as_ref(), self.root.as_os_str()])
            .args(["--log", "/dev/null"])
            .args(args)
            .env_remove("NOTIFY_SOCKET"); // See `monitor`.
        let mut call = Call::new(command, LIMIT);
        if let Some(input) = input {
            call = call.input(input);
        }
        let what = format!("run the OCI runtime's {}", args[0]);
        let output = call.output().await.doing(what)?;
        if output.status.success() {
            return Ok(String::from_utf8_lossy_owned(output.stdout));
        }
        let text = String::from_utf8_lossy(&output.stderr);
        Err(Error::system(text.trim()))
    }

    /// Has the runtime remove a container, with its cgroups. It is no error if the container is unknown.
    pub async fn delete(&self, runtime: &str, id: &str, force: bool) -> Result<()> {
        if !self.state_dir(id).exists() {
            return Ok(());
        }
        let args: &[&str] = if force {
            &["delete", "--force", id]
        } else {
            &["delete", id]
        };
        match self.run(runtime, args).await {
            Err(_) if !self.state_dir(id).exists() => Ok(()),
            other => other.map(drop),
        }
    }

    /// Removes the state of a runtime that was killed while it created a container, which it then cannot delete.
    pub fn forget(&self, id: &str) {
        remove_dir(&self.state_dir(id));
    }
}

/// Judges the output of `crun --version`. Before 1.28, an image could lead crun to the host's files (CVE-2026-47766).
/// With 1.29, only root can use `/dev/shm`; 1.29.1 mends that.
pub fn can_replace_runc(output: &str) -> bool {
    let words: Vec<&str> = output.split_whitespace().collect();
    let ["crun", "version", version, ..] = words[..] else {
        return false;
    };
    let numbers = version
        .split('.')
        .map_while(|part| part.parse::<u32>().ok());
    let parts = ["+SYSTEMD", "+CAP", "+SECCOMP", "+EBPF"];
    numbers.ge([1, 28]) && version != "1.29" && parts.iter().all(|part| words.contains(part))
}

#[test]
fn only_a_current_and_complete_crun_replaces_runc() {
    let output = "crun version 1.28\n+SYSTEMD +SELINUX +APPARMOR +CAP +SECCOMP +EBPF\n";
    for (version, expected) in [
        ("1.28", true),
        ("1.28.1", true),
        ("1.29", false),
        ("1.29.1", true),
        ("2.0", true),
        ("1.8.1", false),
        ("UNKNOWN", false),
    ] {
        assert_eq!(
            can_replace_runc(&output.replace("1.28", version)),
            expected,
            "{version}"
        );
    }
    assert!(!can_replace_runc(&output.replace("+EBPF", "")));
    assert!(!can_replace_runc(""));
}

#[tokio::test]
async fn a_runtime_is_asked_again_when_its_program_is_replaced() {
    let dir = tempfile::tempdir().unwrap();
    let program = dir.path().join("runc");
    let install = |name: &str| {
        let script = format!("#!/bin/sh\necho {name} version 1 | tee -a $0.calls\n");
        disk::replace_file(&program, script.as_bytes(), 0o755, disk::Survives::Crash).unwrap();
    };
    let runtimes = Runtimes::new(&Config {
        data_root: dir.path().into(),
        exec_root: dir.path().into(),
        cgroup_parent: String::new(),
        api_sockets: Vec::new(),
        runtimes: [("runc".into(), program.display().to_string())].into(),
        default_runtime: "runc".into(),
        prefers_crun: false,
        refuses_escapes: false,
        crun_under_systemd: false,
        labels: Vec::new(),
        device_specs: Vec::new(),
        defaults: crate::config::Defaults::default(),
        registries: registry::Settings::default(),
        transfers: crate::config::Transfers::default(),
    });

    install("runc");
    assert!(runtimes.is_runc("runc").await);
    assert!(runtimes.is_runc("runc").await);
    install("crun");
    assert!(!runtimes.is_runc("runc").await);
    let calls = std::fs::read_to_string(dir.path().join("runc.calls")).unwrap();
    assert_eq!(calls, "runc version 1\ncrun version 1\n");
}
