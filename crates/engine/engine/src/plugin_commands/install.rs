//! `docker plugin install`, `upgrade` and `create`. A plugin is put together in a temporary folder, which then takes its place.

use std::fs::File;
use std::io;
use std::path::Path;

use engine_types::plugin::{Config, Plugin, Privilege, Rootfs};
use engine_types::{Error, Result, id};
use flate2::write::GzEncoder;
use image_name::{Reference, canonical};
use registry::{Credentials, Descriptor, Repository};
use serde_json::{Value, json};
use tokio::sync::mpsc;

use super::push::CONFIG_TYPE;
use crate::archive::chunks::{ChunkReader, Chunks};
use crate::archive::{compression, flatten, pack, unpack};
use crate::engine::Engine;
use crate::error::{Doing, blocking};
use crate::files::directory::{TempFolder, set_mode};
use crate::files::node::Node;
use crate::files::root::Root;
use crate::image::report::Report;
use crate::image_commands::pull::for_platform;
use crate::image_commands::transfer::{Progress, progress};
use crate::plugin::settings;
use crate::plugin::store::{PluginFolder, PluginRecord};
use crate::sha256::Sha256;

/// Maximum size of a plugin's configuration.
const CONFIG_LIMIT: u32 = 1 << 20;

type Lines = mpsc::Sender<Result<Value>>;

/// A plugin in a registry.
struct Remote {
    reference: Reference,
    repository: Repository,
    digest: String,
    /// The blob of `config`.
    file: Vec<u8>,
    config: Config,
    layers: Vec<Descriptor>,
}

impl Engine {
    /// The privileges that the plugin `remote` asks for. `auth` is the header `X-Registry-Auth`.
    pub async fn plugin_privileges(&self, remote: &str, auth: &str) -> Result<Vec<Privilege>> {
        Ok(settings::privileges(
            &self.find_remote(remote, auth).await?.config,
        ))
    }

    /// Installs a plugin, disabled. Without a `name`, it gets that of `remote`. Returns its name at once.
    pub async fn plugin_pull(
        &self,
        remote: &str,
        name: &str,
        granted: &[Privilege],
        auth: &str,
    ) -> Result<(String, Progress)> {
        let name = match name {
            "" => Reference::parse(remote)?.tagged(),
            name => local_name(name)?,
        };
        self.check_name_is_free(&name)?;
        let remote = self.find_remote(remote, auth).await?;
        settings::check_privileges(&remote.config, granted)?;
        let engine = self.clone();
        let shown = name.clone();
        let lines = progress(async move |send| {
            let (temporary, record) = engine.download(&remote, &send).await?;
            let plugin = engine.add_plugin(&temporary, record, name).await?;
            engine.plugin_event("pull", &plugin);
            remote.report_end(&send).await;
            Ok(())
        });
        Ok((shown, lines))
    }

    /// Replaces a disabled plugin's files. It keeps its id, name, settings and volumes. Returns its name at once.
    pub async fn plugin_upgrade(
        &self,
        name: &str,
        remote: &str,
        granted: &[Privilege],
        auth: &str,
    ) -> Result<(String, Progress)> {
        let installed = self.inner.plugins.find(name)?;
        let plugin = installed.record().plugin;
        self.check_upgrade(&plugin).await?;
        let remote = self.find_remote(remote, auth).await?;
        settings::check_privileges(&remote.config, granted)?;
        let engine = self.clone();
        let lines = progress(async move |send| {
            let (temporary, mut record) = engine.download(&remote, &send).await?;
            let _lock = installed.lock().await?;
            let PluginRecord {
                plugin: old,
                config,
                ..
            } = installed.record();
            engine.check_upgrade(&old).await?;
            let original = match std::fs::read(installed.folder.blob(&config)) {
                // A plugin may have come from Docker without its blobs. Then all its paths count as the user's.
                Err(error) if error.kind() == io::ErrorKind::NotFound => Config {
                    mounts: None,
                    linux: Default::default(),
                    ..old.config.clone()
                },
                file => parse_config(&file.doing("read the plugin's original configuration")?)?,
            };
            settings::carry_over(&original, &old, &mut record.plugin);
            record.plugin.id = old.id;
            record.plugin.name = old.name;
            let folder = installed.folder.clone();
            let upgraded = blocking(move || {
                let new = staged(&temporary);
                new.save(&record)?;
                folder.upgrade(&new).map(|()| record)
            });
            let record = upgraded.await?;
            installed.replace(record.clone());
            engine
                .inner
                .plugins
                .publish(&record, plugin_client::State::Disabled);
            engine.plugin_event("pull", &record.plugin);
            remote.report_end(&send).await;
            Ok(())
        });
        Ok((plugin.name, lines))
    }

    /// Creates a plugin from a tar with `config.json` and `rootfs/`.
    pub async fn plugin_create(&self, name: &str, archive: Chunks) -> Result<()> {
        let name = local_name(name)?;
        self.check_name_is_free(&name)?;
        let temporary = self.stage()?;
        let built = blocking(move || build(&temporary, archive).map(|record| (temporary, record)));
        let (temporary, mut record) = built.await?;
        record.plugin.plugin_reference = canonical(&name);
        let plugin = self.add_plugin(&temporary, record, name).await?;
        self.plugin_event("create", &plugin);
        Ok(())
    }

    async fn check_upgrade(&self, plugin: &Plugin) -> Result<()> {
        let name = &plugin.name;
        if plugin.enabled {
            return Err(Error::conflict(format!(
                "plugin must be disabled before upgrading: plugin {name} is enabled"
            )));
        }
        if plugin.config.propagated_mount.is_empty()
            && let Some(volume) = self.volumes_of(plugin).await?.first()
        {
            return Err(Error::conflict(format!(
                "an upgrade would delete volume {volume}, because plugin {name} has no propagated mount: copy and remove its volumes first"
            )));
        }
        Ok(())
    }

    fn check_name_is_free(&self, name: &str) -> Result<()> {
        if self.plugin_clients().managed(name).is_some() {
            return Err(Error::conflict(format!("plugin {name} already exists")));
        }
        // The new plugin would take over its volumes and networks, or its part in authorization.
        let short = name.trim_suffix(":latest");
        if self.plugin_clients().is_on_host(short) {
            return Err(Error::conflict(format!(
                "plugin {short} already exists on the host: remove its socket or file, or choose another name"
            )));
        }
        Ok(())
    }

    /// Creates a temporary folder with the [`staged`] plugin in it.
    fn stage(&self) -> Result<TempFolder> {
        let what = "create a directory for the plugin";
        let temporary = TempFolder::new(&self.inner.tmp, "plugin-").doing(what)?;
        disk::create_dirs(&staged(&temporary).blobs(), 0o700).doing(what)?;
        Ok(temporary)
    }

    async fn add_plugin(
        &self,
        temporary: &TempFolder,
        mut record: PluginRecord,
        name: String,
    ) -> Result<Plugin> {
        let host = &self.inner.plugins;
        let _adding = host.adding.lock().await;
        self.check_name_is_free(&name)?;
        record.plugin.id = id::random()?;
        record.plugin.name = name;
        let new = staged(temporary);
        let folder = PluginFolder::new(&self.inner.config.data_root, &record.plugin.id);
        let installed = blocking(move || {
            new.save(&record)?;
            folder.install(&new).map(|()| record)
        });
        Ok(host.add(installed.await?).record().plugin)
    }

    async fn find_remote(&self, remote: &str, auth: &str) -> Result<Remote> {
        let reference = Reference::parse(remote)?;
        let credentials = Credentials::from_header(auth)?;
        let wanted = reference.digest.as_deref().or(reference.tag.as_deref());
        let failure =
            |error: registry::Error| error.for_image(&reference.repository, &reference.name());
        let registries = self.inner.registries().for_plugins();
        let name = canonical(&reference.repository);
        let found = registries.manifest(&name, wanted.unwrap_or("latest"), &credentials);
        let (repository, fetched) = found.await.map_err(failure)?;
        let (config, layers) =
            for_platform(&repository, fetched.manifest, None, &reference).await?;
        if config.media_type != CONFIG_TYPE {
            return Err(Error::invalid(format!(
                "did not find plugin config for specified reference {}: it is not a plugin",
                reference.name()
            )));
        }
        let file = repository.small_blob(&config, CONFIG_LIMIT as usize).await;
        let file = file.map_err(failure)?;
        Ok(Remote {
            config: parse_config(&file)?,
            reference,
            repository,
            digest: fetched.digest,
            file,
            layers,
        })
    }

    /// Downloads and unpacks a plugin. The record lacks its id and name.
    async fn download(&self, remote: &Remote, send: &Lines) -> Result<(TempFolder, PluginRecord)> {
        let temporary = self.stage()?;
        let folder = staged(&temporary);
        let wanted = remote.reference.tag.as_deref().unwrap_or("latest");
        let begin = format!("Pulling from {}", remote.reference.repository);
        let _ = send.send(Ok(json!({"status": begin, "id": wanted}))).await;
        std::fs::create_dir(folder.rootfs()).doing("create the plugin's root file system")?;
        set_mode(&folder.rootfs(), 0o755)?;
        for (number, layer) in remote.layers.iter().enumerate() {
            let report = Report::new(send, &layer.digest);
            let blob = folder.blob(&layer.digest);
            let downloaded = self
                .inner
                .downloads
                .blob(&remote.repository, layer, &blob, &report);
            tokio::select! {
                downloaded = downloaded => downloaded?,
                () = send.closed() => return Err(Error::system("the client has gone")),
            }
            report.status("Extracting").await;
            let rootfs = folder.rootfs();
            blocking(move || flatten::apply_layer(&blob, &rootfs, number == 0)).await?;
            report.status("Pull complete").await;
        }
        let layers = remote.layers.iter().map(|layer| layer.digest.clone());
        let mut record = new_record(
            &folder,
            remote.config.clone(),
            &remote.file,
            layers.collect(),
        )?;
        record.plugin.plugin_reference = canonical(&remote.reference.name());
        Ok((temporary, record))
    }
}

impl Remote {
    async fn report_end(&self, send: &Lines) {
        let name = self.reference.name();
        for status in [
            format!("Digest: {}", self.digest),
            format!("Status: Downloaded newer image for {name}"),
        ] {
            let _ = send.send(Ok(json!({"status": status}))).await;
        }
    }
}

fn staged(temporary: &TempFolder) -> PluginFolder {
    PluginFolder(temporary.path().join("plugin"))
}

fn local_name(name: &str) -> Result<String> {
    let reference =
        Reference::parse(name).map_err(|error| error.context(format!("plugin {name:?}")))?;
    if reference.digest.is_some() {
        return Err(Error::invalid("cannot use digest in plugin tag"));
    }
    Ok(reference.tagged())
}

fn parse_config(file: &[u8]) -> Result<Config> {
    engine_types::from_json(file).map_err(|error| error.context("failed to parse config"))
}

/// Stores the blob of the configuration, and returns a record without id and name.
fn new_record(
    folder: &PluginFolder,
    config: Config,
    file: &[u8],
    layers: Vec<String>,
) -> Result<PluginRecord> {
    let digest = registry::digest(file);
    std::fs::write(folder.blob(&digest), file).doing("write the plugin's configuration")?;
    Ok(PluginRecord {
        plugin: Plugin {
            settings: settings::defaults(&config),
            config,
            ..Plugin::default()
        },
        config: digest,
        blobsums: layers,
        timeout: 0,
    })
}

/// Unpacks the archive of `docker plugin create`, and packs its root file system as the only layer.
fn build(temporary: &TempFolder, archive: Chunks) -> Result<PluginRecord> {
    let folder = staged(temporary);
    let context = temporary.path().join("context");
    let what = "unpack the plugin";
    std::fs::create_dir(&context).doing(what)?;
    let root = Root::open(&context).doing(what)?;
    let stream = compression::reader(ChunkReader::new(archive))?;
    unpack::unpack(stream, &root, unpack::Options::plain())
        .map_err(|error| unpack::failed(what, &error))?;

    let bytes = root.read("config.json", CONFIG_LIMIT.into());
    let bytes = bytes.map_err(|error| unpack::failed("read config.json", &error))?;
    let text = disk::decode_text(&bytes);
    if text.is_empty() {
        return Err(Error::invalid(
            "config not found: the plugin's directory needs a config.json",
        ));
    }
    let mut config = parse_config(text.as_bytes())?;
    let rootfs = context.join("rootfs");
    if !rootfs.symlink_metadata().is_ok_and(|file| file.is_dir()) {
        return Err(Error::invalid(
            "no rootfs found: the plugin's directory needs a directory rootfs",
        ));
    }
    disk::rename(&rootfs, &folder.rootfs(), disk::Survives::Crash).doing(what)?;
    let layer = pack_layer(&folder).doing("pack the plugin's files")?;
    config.rootfs = Some(Rootfs {
        diff_ids: vec![layer.clone()],
        r#type: "layers".to_owned(),
    });
    let file = serde_json::to_vec(&config).doing("encode the plugin's configuration")?;
    new_record(&folder, config, &file, vec![layer])
}

/// Returns the digest of the new blob.
fn pack_layer(folder: &PluginFolder) -> io::Result<String> {
    let path = folder.blobs().join("layer");
    let mut tar = GzEncoder::new(File::create(&path)?, flate2::Compression::fast());
    pack::write(
        &Node::open(rustix::fs::CWD, folder.rootfs())?,
        Path::new(""),
        &mut tar,
    )?;
    tar.finish()?;
    let mut hasher = Sha256::default();
    io::copy(&mut File::open(&path)?, &mut hasher)?;
    let digest = hasher.digest();
    disk::rename(&path, &folder.blob(&digest), disk::Survives::Crash)?;
    Ok(digest)
}
