//! The two ends of a move. A manager connects them, with one request to each:
//!
//! ```text
//!   manager ── a byte for each `Pass` ──► send ── `tree_copy`'s stream, by way of the manager ──► receive ── `Receipt`s ──► manager
//! ```
//!
//! Each end gives up when its connection ends, and the receiver then removes what it has written.

use std::io::{self, BufWriter, Write};
use std::path::{Path, PathBuf};

use axum::body::Body;
use bytes::Bytes;
use engine::Engine;
use engine_types::container::MountPoint;
use engine_types::volume::CreateRequest;
use engine_types::{Error, Filters, Result};
use futures_util::TryStreamExt as _;
use serde::{Deserialize, Serialize};
use swarm::homes::is_system_folder;
use tokio::io::AsyncReadExt as _;
use tokio::sync::mpsc;
use tokio_util::io::{StreamReader, SyncIoBridge};

use super::blocking::blocking;
use super::ledger::{ImageVolume, Ledger};
use super::storage::{Storage, is_on_share, is_vacant, locate, within_deadline};

const CHUNK: usize = 256 << 10;
pub const TASK_LABEL: &str = "com.docker.swarm.task.id";

#[derive(Clone, Copy, PartialEq)]
#[repr(u8)]
pub enum Pass {
    Early = b'e',
    Last = b'l',
}

/// A volume or a folder for the receiver to take.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Parcel {
    pub name: String,
    pub volume: Option<CreateRequest>,
    pub image_volume: Option<ImageVolume>,
    /// The managers know what the receiver has under this name as an old copy.
    pub has_old_copy: bool,
}

#[derive(Debug, Serialize, Deserialize)]
pub enum Receipt {
    /// The receiver has renamed its own copy to this name.
    SetAside(String),
    Progress {
        bytes: u64,
        total: u64,
    },
    PassDone,
    Failed(String),
}

fn path_of(name: &str, storage: Storage) -> Result<PathBuf> {
    match storage {
        Storage::Volume(path) | Storage::Folder(path) => Ok(path),
        Storage::Missing => Err(Error::not_found(format!("volume {name} does not exist"))),
        Storage::Share => Err(Error::conflict(format!("{name} is a share"))),
        Storage::Device | Storage::Plugin => Err(not_movable(name)),
    }
}

pub fn not_movable(name: &str) -> Error {
    Error::conflict(format!(
        "volume {name} belongs to a device or a plugin: copy its data yourself, and use `pontoon swarm release --to`"
    ))
}

/// A container that mounts a volume or folder.
struct Access {
    is_task: bool,
    is_running: bool,
    writes: bool,
}

async fn check_users(
    engine: &Engine,
    name: &str,
    is_in_the_way: impl Fn(Access) -> bool,
) -> Result<()> {
    let (path, is_volume) = match locate(engine, name).await? {
        Storage::Volume(path) => (path, true),
        Storage::Folder(path) => (path, false),
        _ => return Ok(()),
    };
    let real = blocking(move || Ok(without_links(&path))).await?;
    for container in engine.list(true, None, false, &Filters::default()).await? {
        let is_task = container
            .labels
            .is_some_and(|labels| labels.contains_key(TASK_LABEL));
        for mount in container.mounts.iter().flatten() {
            let access = Access {
                is_task,
                is_running: ["running", "paused", "restarting"].contains(&container.state.as_str()),
                writes: mount.rw,
            };
            if !is_in_the_way(access) {
                continue;
            }
            // A link or a bound volume gives a folder another name. A mount that does not answer is on a file server.
            let source = within_deadline(real_source(engine, mount)).await;
            let source = source.unwrap_or_else(|_| PathBuf::from(&mount.source));
            let is_above = !is_volume
                && source.is_absolute()
                && real.starts_with(&source)
                && !is_system_folder(&mount.source);
            if source.starts_with(&real) || is_above || mount.name == name {
                let user = container
                    .names
                    .iter()
                    .flatten()
                    .next()
                    .unwrap_or(&container.id);
                let user = user.trim_prefix('/');
                let advice = if is_task {
                    "stop its service"
                } else {
                    "remove it"
                };
                return Err(Error::conflict(format!(
                    "container {user} uses {name}: {advice} first"
                )));
            }
        }
    }
    Ok(())
}

/// Returns the folder of the host that a mount shows.
async fn real_source(engine: &Engine, mount: &MountPoint) -> Result<PathBuf> {
    let mut source = PathBuf::from(&mount.source);
    if mount.r#type == "volume" {
        if mount.driver != "local" {
            return Ok(source);
        }
        match locate(engine, &mount.name).await? {
            Storage::Volume(path) | Storage::Folder(path) => source = path,
            _ => return Ok(source),
        }
    }
    if is_on_share(&source).await? {
        return Ok(source);
    }
    blocking(move || Ok(without_links(&source))).await
}

struct ChunkWriter(mpsc::Sender<Result<Bytes>>);

impl Write for ChunkWriter {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let sent = self.0.blocking_send(Ok(Bytes::copy_from_slice(bytes)));
        sent.map_err(|_| io::ErrorKind::BrokenPipe)?;
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// Sends a pass of a volume or folder for each of the `orders`.
pub async fn send(engine: &Engine, name: &str, orders: Body) -> Result<engine::Chunks> {
    let path = path_of(name, locate(engine, name).await?)?;
    engine.check_disks_below(&path).await?;
    check_users(engine, name, |user| {
        user.is_running && user.writes && !user.is_task
    })
    .await?;
    let mut sender = blocking(move || tree_copy::Sender::open(&path)).await?;
    let (chunks, stream) = mpsc::channel(8);
    let mut out = BufWriter::with_capacity(CHUNK, ChunkWriter(chunks));
    let mut orders = StreamReader::new(orders.into_data_stream().map_err(io::Error::other));
    boxed::spawn(async move {
        while let Ok(order) = orders.read_u8().await {
            // An error is in the stream, too.
            let pass = blocking(move || {
                sender.pass(&mut out, order == Pass::Last as u8)?;
                Ok((sender, out))
            });
            let Ok(ends) = pass.await else { return };
            (sender, out) = ends;
        }
    });
    Ok(stream)
}

/// Fails if a container still writes to a volume or folder.
pub async fn check_closed(engine: &Engine, name: &str) -> Result<()> {
    check_users(engine, name, |user| user.is_running && user.writes).await
}

/// Writes the passes in `stream` to an empty volume or folder.
pub async fn receive(
    engine: &Engine,
    ledger: &Ledger,
    parcel: Parcel,
    stream: Body,
) -> Result<mpsc::UnboundedReceiver<Receipt>> {
    let (receipts, answer) = mpsc::unbounded_channel();
    let name = parcel.name.clone();
    check_closed(engine, &name).await?;
    if let Some(volume) = &parcel.image_volume
        && engine.has_volume_record(&name)?
    {
        let known = ledger.read().await?.image_volumes;
        if !known
            .iter()
            .any(|own| own.name == name && own.service_id == volume.service_id)
        {
            return Err(Error::conflict(format!(
                "volume {name} exists, and is not this service's"
            )));
        }
    }
    if let Some(aside) = make_room(engine, &parcel).await? {
        let _ = receipts.send(Receipt::SetAside(aside));
    }
    let is_new = locate(engine, &name).await? == Storage::Missing;
    if is_new && let Some(volume) = parcel.volume {
        engine.volume_create(volume).await?;
    }
    if let Some(volume) = parcel.image_volume {
        ledger.change(move |entries| entries.keep(volume)).await?;
    }
    let opened = async {
        let path = path_of(&name, locate(engine, &name).await?)?;
        engine.check_mounted(&path).await?;
        blocking(move || tree_copy::Receiver::open(&without_links(&path))).await
    };
    let opened = opened.await;
    let stream = StreamReader::new(stream.into_data_stream().map_err(io::Error::other));
    let mut stream = SyncIoBridge::new(stream);
    let engine = engine.clone();
    boxed::spawn(async move {
        let progress = receipts.clone();
        let received = async {
            let mut receiver = opened?;
            blocking(move || {
                let mut report = |now: tree_copy::Progress| {
                    let _ = progress.send(Receipt::Progress {
                        bytes: now.bytes,
                        total: now.total,
                    });
                };
                while !receiver.pass(&mut stream, &mut report)? {
                    let _ = progress.send(Receipt::PassDone);
                }
                Ok(())
            })
            .await
        };
        let Err(error) = received.await else {
            let _ = receipts.send(Receipt::PassDone);
            return;
        };
        if is_new && let Err(error) = engine.volume_remove(&name, false).await {
            tracing::warn!(volume = name, %error, "failed to remove the volume of a move that has failed");
        }
        let _ = receipts.send(Receipt::Failed(error.message));
    });
    Ok(answer)
}

/// Renames the data that this node has under the parcel's name. Returns the new name.
async fn make_room(engine: &Engine, parcel: &Parcel) -> Result<Option<String>> {
    let name = &parcel.name;
    let storage = locate(engine, name).await?;
    if storage == Storage::Missing {
        return Ok(None);
    }
    let is_volume = matches!(storage, Storage::Volume(_));
    let path = path_of(name, storage)?;
    if is_vacant(&path).await? {
        return Ok(None);
    }
    check_users(engine, name, |user| user.is_running || !user.is_task).await?;
    let suffix = jiff::Timestamp::now()
        .strftime("-before-%Y%m%d-%H%M%S")
        .to_string();
    if is_volume {
        let aside = format!("{name}{suffix}");
        engine.volume_rename(name, &aside).await?;
        return Ok(Some(aside));
    }
    let shown = path.display().to_string();
    let refusal = format!("{shown} is not empty: rename or empty it");
    if !parcel.has_old_copy {
        return Err(Error::conflict(refusal));
    }
    // A link stays, so that the new copy is on the same disk as the old one.
    let real = blocking(move || Ok(without_links(&path))).await?;
    let aside = format!("{}{suffix}", real.display());
    let renamed = engine.folder_rename(&real, Path::new(&aside)).await;
    renamed.map_err(|error| Error::conflict(format!("{refusal} ({error})")))?;
    Ok(Some(aside))
}

fn without_links(path: &Path) -> PathBuf {
    disk::resolve(path).components().collect()
}
