//! Calls OCI runtimes (`runc` and the like) through their command line.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::Mutex;
use std::time::Duration;

use arc_swap::ArcSwap;
use engine_types::{Error, Result};
use subprocess::Call;
use tokio::process::Command;

use super::programs::find_program;
use crate::config::Config;
use crate::error::{Doing, lock};
use crate::files::directory::remove_dir;

/// How long a runtime may take for one command.
const LIMIT: Duration = Duration::from_secs(60);

pub(crate) struct Runtimes {
    pub(crate) config: ArcSwap<Config>,
    /// Folder where the runtimes keep their state.
    pub(crate) root: PathBuf,
    /// Mount options that each runtime supports, asked for once.
    mount_options: Mutex<BTreeMap<String, Vec<String>>>,
}

impl Runtimes {
    pub fn new(config: &Config) -> Self {
        Self {
            root: config.exec_root.join("runtime"),
            config: ArcSwap::from_pointee(config.clone()),
            mount_options: Mutex::default(),
        }
    }

    pub fn reload(&self, config: Config) {
        self.config.store(config.into());
        lock(&self.mount_options).clear();
    }

    /// Whether a runtime supports a mount option. One without a `features` command is taken to support none.
    pub async fn has_mount_option(&self, runtime: &str, option: &str) -> bool {
        let known = lock(&self.mount_options).get(runtime).cloned();
        let options = match known {
            Some(options) => options,
            None => {
                let output = self.run(runtime, &["features"]).await.unwrap_or_default();
                let features: serde_json::Value = serde_json::from_str(&output).unwrap_or_default();
                let options = serde_json::from_value(features["mountOptions"].clone());
                let options: Vec<String> = options.unwrap_or_default();
                lock(&self.mount_options).insert(runtime.to_owned(), options.clone());
                options
            }
        };
        options.iter().any(|known| known == option)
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
            .env_remove("NOTIFY_SOCKET"); // See `conmon`.
        let mut call = Call::new(command, LIMIT);
        if let Some(input) = input {
            call = call.input(input);
        }
        let what = format!("run the OCI runtime's {}", args[0]);
        let output = call.output().await.doing(what)?;
        if output.status.success() {
            return Ok(String::from_utf8_lossy(&output.stdout).into_owned());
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
