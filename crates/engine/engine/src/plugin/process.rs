//! One run of a plugin: its start, its socket, its output and its end.

use std::io::{Read as _, Seek as _, SeekFrom};
use std::os::fd::OwnedFd;
use std::path::{Path, PathBuf};
use std::time::Duration;

use engine_types::plugin::Plugin;
use engine_types::{Error, Result, id};
use monitor::Options;
use monitor::log_files::Limits;
use rustix::io::Errno;
use rustix::mount::MountPropagationFlags;
use tokio::time::{Instant, sleep, timeout};

use super::spec::{self, EMPTY, LOGGING, SOCKETS};
use super::store::PluginFolder;
use crate::config::Config;
use crate::error::{Doing, blocking};
use crate::files::directory::remove_dir;
use crate::files::mount_points::mount_points;
use crate::files::overlay;
use crate::log::line;
use crate::runtime::attach::Listener;
use crate::runtime::bundle::{monitor_of, read_exit_code};
use crate::runtime::monitor::Launch;
use crate::runtime::oci::Runtimes;
use crate::runtime::process::{ended, has_ended, pidfd, read_pid};
use crate::runtime::{api_socket, cgroup, device_filter, signal, systemd};
use crate::spec::mounts::keep_source_flags;

/// Time for a plugin to listen.
const START: Duration = Duration::from_secs(30);
/// Seconds between SIGTERM and SIGKILL.
const GRACE: u32 = 10;
/// Time for the monitor to write the last output and the exit code.
const LAST_WORDS: Duration = Duration::from_secs(2);
/// The file with the output. The monitor empties it at this size, and the daemon copies it to its own log every second.
const OUTPUT: &str = "output";
const OUTPUT_LIMIT: u64 = 256 << 10;

/// Has only the short id, because the path of a socket may have 107 bytes.
pub(super) fn bundle(engine: &Config, id: &str) -> PathBuf {
    engine.exec_root.join("plugins").join(id::short(id))
}

pub(super) fn socket(engine: &Config, plugin: &Plugin) -> PathBuf {
    let name = plugin.config.interface.socket.trim_start_matches('/');
    bundle(engine, &plugin.id).join(SOCKETS).join(name)
}

pub(super) struct Process {
    pub pid: i32,
    handle: OwnedFd,
    name: String,
    bundle: PathBuf,
    socket: PathBuf,
    /// Bytes of the output that are in the daemon's log.
    copied: u64,
    last_line: String,
}

impl Process {
    fn new(engine: &Config, plugin: &Plugin, pid: i32) -> Result<Self> {
        Ok(Self {
            pid,
            handle: pidfd(pid)?,
            name: plugin.name.clone(),
            bundle: bundle(engine, &plugin.id),
            socket: socket(engine, plugin),
            copied: 0,
            last_line: String::new(),
        })
    }

    /// Finds the process that an earlier daemon has started.
    pub fn find(engine: &Config, plugin: &Plugin) -> Option<Self> {
        let bundle = bundle(engine, &plugin.id);
        monitor_of(&bundle)?;
        let mut process =
            Self::new(engine, plugin, read_pid(&bundle.join(monitor::file::PID))?).ok()?;
        process.copied = bundle.join(OUTPUT).metadata().map_or(0, |file| file.len());
        read_exit_code(&bundle).is_none().then_some(process)
    }

    /// Call [`clean_up`] after an error too.
    pub async fn start(runtimes: &Runtimes, plugin: &Plugin) -> Result<Self> {
        let engine = runtimes.config.load_full();
        let id = &plugin.id;
        let bundle = bundle(&engine, id);
        let is_runc = runtimes.is_runc(&engine.default_runtime).await;
        let prepared = {
            let engine = engine.clone();
            let plugin = plugin.clone();
            blocking(move || prepare(&engine, &plugin, is_runc))
        };
        prepared.await?;
        let sources = plugin
            .config
            .mounts
            .iter()
            .flatten()
            .filter_map(|mount| mount.source.as_deref());
        let held = api_socket::hand_over(&engine.api_sockets, sources, &bundle)?;
        let _cgroups = runtimes.cgroups.read().await;
        let launch = Launch {
            id,
            options: Options {
                bundle: bundle.clone(),
                log: Some(bundle.join(OUTPUT)),
                limits: Some(Limits {
                    max_size: OUTPUT_LIMIT,
                    max_files: 1,
                }),
                ..Options::default()
            },
            in_scope: cgroup::is_managed(&engine.cgroup_parent),
            held: &held,
        };
        let mut monitor = runtimes.monitor("", &launch, &Listener::bind(&bundle)?)?;
        let pid = monitor.pid().await?;
        let process = Self::new(&engine, plugin, pid)?;
        if runtimes.was_created_by_crun(id) {
            let group = cgroup::new_path(&engine.cgroup_parent, id);
            blocking(move || {
                device_filter::attach(&group, &bundle, pid).doing("limit the plugin's devices")
            })
            .await?;
        }
        runtimes.run("", &["start", id]).await?;
        Ok(process)
    }

    /// Waits until the plugin listens on its socket.
    pub async fn listening(&mut self) -> Result<()> {
        let end = Instant::now() + START;
        while !has_ended(&self.handle) {
            match tokio::net::UnixStream::connect(&self.socket).await {
                Ok(_) => return Ok(()),
                // Its backlog is full.
                Err(error) if error.kind() == std::io::ErrorKind::WouldBlock => return Ok(()),
                Err(error) if Instant::now() >= end => {
                    let name = self.socket.file_name().unwrap_or_default().display();
                    let why = format!(
                        "it has not listened on {name} within {} seconds ({error})",
                        START.as_secs()
                    );
                    return Err(self.failure(why));
                }
                Err(_) => sleep(Duration::from_millis(20)).await,
            }
        }
        Err(self.exit().await)
    }

    /// Copies the plugin's output to the log until it has ended. Returns how it ended.
    pub async fn exit(&mut self) -> Error {
        while !has_ended(&self.handle) {
            self.copy_output();
            if let Ok(Err(_)) = timeout(Duration::from_secs(1), ended(&self.handle)).await {
                sleep(Duration::from_secs(1)).await;
            }
        }
        if let Some(monitor) = monitor_of(&self.bundle) {
            let _ = timeout(LAST_WORDS, ended(&monitor)).await;
        }
        match read_exit_code(&self.bundle) {
            Some(code) => self.failure(format!("it has exited with code {code}")),
            None => self.failure("it has exited".to_owned()),
        }
    }

    /// Asks the plugin to end, and waits for that. [`clean_up`] kills it otherwise.
    pub async fn terminate(&mut self) {
        if signal::send(&self.handle, signal::TERM).is_ok() {
            let _ = timeout(Duration::from_secs(GRACE.into()), self.exit()).await;
        }
    }

    fn failure(&mut self, why: String) -> Error {
        self.copy_output();
        if self.last_line.is_empty() {
            return Error::system(why);
        }
        Error::system(format!("{why}; its last output: {:?}", self.last_line))
    }

    fn copy_output(&mut self) {
        let Ok(mut file) = std::fs::File::open(self.bundle.join(OUTPUT)) else {
            return;
        };
        if file.metadata().is_ok_and(|file| file.len() < self.copied) {
            self.copied = 0;
        }
        let mut bytes = Vec::new();
        if file.seek(SeekFrom::Start(self.copied)).is_ok() {
            let _ = file.take(OUTPUT_LIMIT).read_to_end(&mut bytes);
        }
        let records = bytes.split_inclusive(|byte| *byte == b'\n');
        for record in records.filter_map(|record| record.strip_suffix(b"\n")) {
            self.copied += record.len() as u64 + 1;
            if let Some(line) = line::parse(record).filter(|line| !line.text.is_empty()) {
                let text = String::from_utf8_lossy(&line.text);
                tracing::info!(plugin = self.name, line = ?text, "output of a plugin");
                self.last_line = text.chars().take(300).collect();
            }
        }
    }
}

/// Creates the bundle, and the mount through which the host sees the plugin's volumes.
fn prepare(engine: &Config, plugin: &Plugin, is_runc: bool) -> Result<()> {
    disk::check_root(&engine.data_root).map_err(Error::system)?;
    let bundle = bundle(engine, &plugin.id);
    let what = "create the plugin's bundle";
    disk::create_dirs(&bundle, 0o700).doing(what)?;
    for name in [SOCKETS, LOGGING, EMPTY] {
        std::fs::create_dir_all(bundle.join(name)).doing(what)?;
    }
    let folder = PluginFolder::new(&engine.data_root, &plugin.id);
    mount_points(&folder.rootfs()).doing("create the plugin's mount points")?;
    if !plugin.config.propagated_mount.is_empty() {
        share(&folder.propagated_mount()).doing("share the plugin's mounts with the host")?;
        detach_dead_fuse_mounts(&folder.propagated_mount())
            .doing("unmount what the plugin's last run has left")?;
    }
    let mut spec = spec::generate(plugin, engine, &bundle)?;
    if !is_runc {
        keep_source_flags(&mut spec).doing("read the flags of the mounts' sources")?;
    }
    let parent = &engine.cgroup_parent;
    if cgroup::is_managed(parent) {
        systemd::put_in_scope(&mut spec, parent, &plugin.id, signal::TERM, GRACE.into());
    }
    std::fs::write(bundle.join("config.json"), spec.to_string()).doing(what)
}

/// Makes a folder a shared mount, unless an earlier run has done so.
fn share(folder: &Path) -> std::io::Result<()> {
    disk::create_dirs(folder, 0o755)?;
    if !disk::mount_points()?.contains(&folder.canonicalize()?) {
        rustix::mount::mount_bind_recursive(folder, folder)?;
    }
    let shared = MountPropagationFlags::SHARED | MountPropagationFlags::REC;
    Ok(rustix::mount::mount_change(folder, shared)?)
}

/// Unmounts the FUSE file systems whose server has ended with the plugin. They would keep it from mounting those volumes again.
fn detach_dead_fuse_mounts(folder: &Path) -> std::io::Result<()> {
    let folder = folder.canonicalize()?;
    for mount in disk::mounts("/proc/self")? {
        let path = mount.point;
        // Other file systems are not asked, because their server may hang.
        let is_own_fuse =
            path.starts_with(&folder) && path != folder && mount.file_system.starts_with("fuse");
        if is_own_fuse && rustix::fs::statfs(&path).err() == Some(Errno::NOTCONN) {
            overlay::unmount(&path)?;
        }
    }
    Ok(())
}

/// Kills what is left of a run, and removes its bundle. The plugin's mounts stay.
pub(super) async fn clean_up(runtimes: &Runtimes, id: &str) {
    let engine = runtimes.config.load_full();
    let bundle = bundle(&engine, id);
    if !bundle.exists() {
        return;
    }
    if let Err(error) = runtimes.delete("", id, true).await {
        tracing::warn!(id, %error, "OCI runtime failed to delete a plugin");
        runtimes.forget(id);
    }
    if let Some(monitor) = monitor_of(&bundle) {
        let _ = signal::send(&monitor, signal::KILL);
        let _ = timeout(LAST_WORDS, ended(&monitor)).await;
    }
    let group = cgroup::new_path(&engine.cgroup_parent, id);
    let cleared = blocking(move || {
        cgroup::clear(&group);
        remove_dir(&bundle);
        Ok(())
    });
    if let Err(error) = cleared.await {
        tracing::warn!(id, %error, "failed to remove the cgroup of a plugin");
    }
}
