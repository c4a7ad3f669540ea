//! `docker create`: checks a request, adds defaults, and stores the container's record.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Instant;

use cnm::ConnectRequest;
use engine_types::container::{CreateRequest, CreateResponse, HostConfig};
use engine_types::network::EndpointSettings;
use engine_types::{Error, Result, Time, id};

use crate::container::image_defaults::merge;
use crate::container::validate::{check_addresses, check_network, check_settings, set_defaults};
use crate::database::Write;
use crate::engine::Engine;
use crate::error::{Doing, blocking};
use crate::files::directory::{remove_dir, set_mode};
use crate::files::root;
use crate::log::config::check_log;
use crate::metrics::Action;
use crate::model::image::Owner;
use crate::model::mount::ContainerMount;
use crate::model::record::{NetworkMode, Record};
use crate::names;
use crate::runtime::apparmor;
use crate::runtime::programs::init_program;
use crate::spec::{devices, resources};
use crate::state::container::Container;
use crate::volume::mount_points;
use crate::volume::secrets::SecretFile;

impl Engine {
    pub async fn create(
        &self,
        name: Option<&str>,
        mut request: CreateRequest,
    ) -> Result<CreateResponse> {
        // As in Docker, this field wins over every network that the request names.
        if request.config.network_disabled {
            request.host_config.get_or_insert_default().network_mode = "none".to_owned();
            request.networking_config = None;
        }
        let networks = request
            .networking_config
            .as_ref()
            .and_then(|config| config.endpoints_config.clone())
            .unwrap_or_default();
        let image = request.config.image.clone();
        self.create_record(name, &image, request, networks, None, &[])
            .await
    }

    /// Creates the container of a swarm task. The managers have allocated its addresses (by network name), and the caller
    /// announces its names. It runs `image`, and shows the image name of the request.
    pub async fn create_managed(
        &self,
        name: &str,
        image: &str,
        request: CreateRequest,
        networks: BTreeMap<String, ConnectRequest>,
        secrets: &[SecretFile],
    ) -> Result<CreateResponse> {
        self.create_record(
            Some(name),
            image,
            request,
            BTreeMap::new(),
            Some(networks),
            secrets,
        )
        .await
    }

    async fn create_record(
        &self,
        name: Option<&str>,
        image: &str,
        request: CreateRequest,
        endpoints: BTreeMap<String, EndpointSettings>,
        managed: Option<BTreeMap<String, ConnectRequest>>,
        secrets: &[SecretFile],
    ) -> Result<CreateResponse> {
        let begin = Instant::now();
        let inner = &self.inner;
        // Until the record is stored, nothing shows that the container needs its layers.
        let _images = inner.images.removals.read().await;
        let writable_submounts = request.writable_below_read_only;
        let name = name.filter(|name| !name.is_empty());
        let name = name.map(names::validate).transpose()?;
        let image = inner.images.find(image)?;
        let file = image.parsed()?;
        if managed.is_none() {
            inner.images.claim(Owner::User, &image.id).await?;
        }
        let mut record = Record {
            created: Time::now(),
            image_id: image.id.clone(),
            layers: file.rootfs.diff_ids,
            config: request.config,
            host_config: request.host_config.unwrap_or_default(),
            managed: managed.is_some(),
            has_default_log_limit: true,
            mounts: secrets
                .iter()
                .map(SecretFile::mount)
                .collect::<Result<_>>()?,
            ..Record::default()
        };
        // The ports that the image exposes conflict with no network mode.
        check_network(&record)?;
        check_addresses(&record)?;
        let own_labels = record.own_labels();
        merge(&mut record.config, &file.config.unwrap_or_default());
        let labels = record.config.labels.iter().flat_map(BTreeMap::keys);
        record.image_labels = labels
            .filter(|key| !own_labels.contains_key(*key))
            .cloned()
            .collect();
        // Only the runtime that has started a container can stop it, whatever the default is by then.
        if record.host_config.runtime.is_empty() {
            record.host_config.runtime = inner.runtime_for(&record.host_config).await;
        }
        self.check_log_plugin(&record.host_config.log_config)
            .await?;
        let mut warnings = self.check(&mut record)?;
        self.check_endpoints(&endpoints)?;
        self.resolve_joined(&mut record.host_config)?;
        record.networks = match managed {
            Some(requests) => requests,
            None => self.connections(&record, endpoints).await?,
        };

        let is_private = matches!(
            record.network_mode(),
            NetworkMode::None | NetworkMode::Network(_)
        );
        inner
            .networks
            .check_policy(&own_labels, is_private, record.networks.keys())?;
        warnings.extend(
            self.check_policy_labels(name.unwrap_or_default(), &record)
                .await?,
        );

        if is_private && !record.managed {
            // An invalid port fails the start.
            let ports = cnm::ports::published(&record.published_ports()).unwrap_or_default();
            warnings.extend(inner.networks.closed_port_warnings(&ports, false).await);
        }

        let id = id::random()?;
        if record.config.hostname.is_empty() {
            let is_host =
                record.host_config.uts_mode == "host" || record.network_mode() == NetworkMode::Host;
            record.config.hostname = if is_host {
                host_name()
            } else {
                id::short(&id).to_owned()
            };
        }
        record.name = self.reserve_name(name, &id)?;
        let name = record.name.clone();
        let created = self.create_files(&id, record, writable_submounts).await;
        let container = created.inspect_err(|_| {
            inner.containers.release(&name, &id);
            remove_dir(&inner.data_dir(&id));
        })?;
        inner.event(&container, "create", &[]);
        inner.metrics.record(Action::Container("create"), begin);
        Ok(CreateResponse {
            id,
            warnings: Some(warnings),
        })
    }

    /// Creates folders and volumes, then stores the record. The next start removes what a crash before the last step leaves.
    async fn create_files(
        &self,
        id: &str,
        mut record: Record,
        writable_submounts: bool,
    ) -> Result<Arc<Container>> {
        self.check_data_root()?;
        let volumes = &self.inner.volumes;
        let binds = mount_points::bind_sources(&record.host_config);
        volumes
            .check_servers(binds.map(PathBuf::from).collect())
            .await?;
        let inherited = self.volumes_from(&record)?;
        volumes.reserve(id, &inherited, false);
        // Their container may have been removed with its volumes before they were reserved.
        let donors = self.volumes_from(&record);
        let (inner, dir) = (self.inner.clone(), self.inner.data_dir(id));
        let record = blocking(move || {
            donors?;
            mount_points::check_new_binds(&record.host_config, &inner.volumes.used, |source| {
                let mut others = inner.containers.all().into_iter();
                others.any(|other| {
                    other.with(|old| old.precedes(&record) && old.has_run_with_folder(source))
                })
            })?;
            let (mounts, wanted) = inner.volumes.resolve(&inner.images, &record, &inherited)?;
            record.mounts = mounts;
            if writable_submounts {
                mount_points::keep_submounts_writable(&mut record.mounts);
            }
            for folder in ["", "upper", "work", "rootfs"] {
                let path = dir.join(folder);
                std::fs::create_dir(&path).doing(format!("create {}", path.display()))?;
            }
            set_mode(&dir, 0o710)?;
            set_mode(&dir.join("upper"), 0o755)?;
            // The record must not outlast its folders in a power cut.
            for folder in [dir.join("upper"), dir] {
                disk::sync_parent(&folder).doing(format!("create {}", folder.display()))?;
            }
            Ok((record, wanted))
        });
        let (mut record, wanted) = match record.await {
            Ok(resolved) => resolved,
            Err(error) => {
                volumes.release(id).await;
                return Err(error);
            }
        };

        let created = volumes.create_wanted(id, wanted, &mut record.mounts).await;
        let mounts = record.mounts.clone();
        let stored = async {
            created?;
            self.inner.fill_volumes(id, &record).await?;
            let write = Write::container(id, &record)?;
            self.inner.store.write(vec![write]).await?;
            let container = Arc::new(Container::new(id.to_owned(), record));
            self.inner.containers.insert(container.clone());
            Ok(container)
        };
        let stored = stored.await;
        volumes.unmount(id, &mounts).await;
        // Another mount may have taken the place of an inherited one.
        volumes.release(id).await;
        if stored.is_err() {
            self.inner.remove_anonymous_volumes(&mounts).await;
        }
        stored
    }

    fn reserve_name(&self, name: Option<&str>, id: &str) -> Result<String> {
        if let Some(name) = name {
            self.inner.containers.reserve(name, id)?;
            return Ok(name.to_owned());
        }
        for attempt in 0..16 {
            let name = names::random(attempt)?;
            if self.inner.containers.reserve(&name, id).is_ok() {
                return Ok(name);
            }
        }
        self.inner.containers.reserve(id::short(id), id)?;
        Ok(id::short(id).to_owned())
    }

    fn volumes_from(&self, record: &Record) -> Result<Vec<ContainerMount>> {
        let mut mounts = Vec::new();
        for from in record.host_config.volumes_from.iter().flatten() {
            let (name, mode) = from.split_once(':').unwrap_or((from, ""));
            let other = self.inner.containers.find(name);
            let other = other.map_err(|error| Error::invalid(error.message))?;
            mounts.extend(mount_points::inherited(
                &other.with(|r| r.mounts.clone()),
                mode,
            )?);
        }
        Ok(mounts)
    }

    /// Checks endpoint settings as far as possible before the container starts.
    fn check_endpoints(&self, endpoints: &BTreeMap<String, EndpointSettings>) -> Result<()> {
        let check = |(network, settings): (&String, &EndpointSettings)| {
            let checked = self.inner.networks.check_settings(network, settings);
            let error = checked
                .err()?
                .context(format!("invalid config for network {network}"));
            Some(error.message)
        };
        let faults: Vec<String> = endpoints.iter().filter_map(check).collect();
        match faults.is_empty() {
            true => Ok(()),
            false => Err(Error::invalid(faults.join("\n"))),
        }
    }

    /// Replaces names in `container:<name>` modes by ids, since names may change. The container whose network is joined may
    /// not exist yet.
    fn resolve_joined(&self, host: &mut HostConfig) -> Result<()> {
        let resolved = |mode: &str| -> Result<Option<String>> {
            let name = mode.strip_prefix("container:");
            let found = name
                .map(|name| self.inner.containers.find(name))
                .transpose();
            let found = found.map_err(|error| Error::invalid(error.message))?;
            Ok(found.map(|other| format!("container:{}", other.id)))
        };
        for mode in [&mut host.pid_mode, &mut host.ipc_mode] {
            if let Some(resolved) = resolved(mode)? {
                *mode = resolved;
            }
        }
        if let Ok(Some(resolved)) = resolved(&host.network_mode) {
            host.network_mode = resolved;
        }
        Ok(())
    }

    /// Applies Docker's defaults and checks. Returns warnings for the user.
    fn check(&self, record: &mut Record) -> Result<Vec<String>> {
        let mut warnings = Vec::new();
        if record.config.working_dir.starts_with('/') {
            let clean = root::clean(Path::new(&record.config.working_dir));
            record.config.working_dir = format!("/{}", clean.unwrap_or_default().display());
        }
        let config = self.inner.runtimes.config.load_full();
        let own = &config.defaults;
        set_defaults(record, self.inner.networks.default_network(), own)?;
        let host = &record.host_config;
        let config = &record.config;
        if record.argv().is_empty() {
            return Err(Error::invalid("no command specified"));
        }
        if !config.working_dir.is_empty() && !config.working_dir.starts_with('/') {
            return Err(Error::invalid(format!(
                "the working directory '{}' is invalid, it needs to be an absolute path",
                config.working_dir
            )));
        }
        for variable in config.env.iter().flatten() {
            if variable.is_empty() || variable.starts_with('=') {
                return Err(Error::invalid(format!(
                    "invalid environment variable: {variable}"
                )));
            }
        }
        self.inner.runtimes.binary(&host.runtime)?;
        check_settings(record, own)?;
        devices::collect(host)?;
        if own.has_init(&record.host_config) {
            init_program(own)?;
        }
        own.fill_log(&mut record.host_config.log_config);
        check_log(&record.host_config.log_config)?;
        warnings.extend(resources::discard_unsupported(
            &mut record.host_config.resources,
        ));
        warnings.extend(apparmor::warning(&record.host_config));
        self.inner.resolve_links(record)?;
        Ok(warnings)
    }

    /// The networks to connect at each start, by name: those in the request or, if there are none, that of `NetworkMode`.
    pub(crate) async fn connections(
        &self,
        record: &Record,
        endpoints: BTreeMap<String, EndpointSettings>,
    ) -> Result<BTreeMap<String, ConnectRequest>> {
        let invalid = |text: &str| Err(Error::invalid(text));
        let conflict = "conflicting options: cannot attach both user-defined and non-user-defined network-modes";
        let main = match record.network_mode() {
            NetworkMode::Container(_) if endpoints.is_empty() => return Ok(BTreeMap::new()),
            NetworkMode::Container(_) => return invalid(conflict),
            _ => self.network_name(&record.host_config.network_mode).await,
        };
        let mut networks = BTreeMap::new();
        // The user's word for each network, by name.
        let mut given = BTreeMap::from([(main.clone(), record.host_config.network_mode.clone())]);
        for (name_or_id, settings) in endpoints {
            // Clients write `default` for the network of `NetworkMode`.
            let name = match name_or_id.as_str() {
                "default" => main.clone(),
                other => self.network_name(other).await,
            };
            given.entry(name.clone()).or_insert(name_or_id.clone());
            if networks.insert(name, settings).is_some() {
                return Err(Error::invalid(format!(
                    "network {name_or_id} is listed twice: by its name and by its id"
                )));
            }
        }
        let special = |name: &str| matches!(name, "host" | "none");
        let chosen = main != self.inner.networks.default_network();
        let alone = |name: &str| special(name) || (chosen && special(&main));
        if networks.keys().any(|name| *name != main && alone(name)) {
            return invalid(conflict);
        }
        if networks.is_empty() {
            networks.insert(main.clone(), EndpointSettings::default());
        }
        // The container-wide MAC address and links belong to the network of `NetworkMode`.
        let mac = record.config.mac_address.clone();
        match networks.get_mut(&main) {
            Some(settings) => {
                if settings.mac_address.is_empty() {
                    settings.mac_address = mac;
                } else if !mac.is_empty() && mac != settings.mac_address {
                    return invalid(
                        "the container-wide MAC address must match the endpoint-specific MAC address for the main \
                         network, or be left empty",
                    );
                }
                if settings.links.is_none() && main != "bridge" {
                    settings.links.clone_from(&record.host_config.links);
                }
            }
            None if !mac.is_empty() => {
                return invalid(
                    "unable to migrate container-wide MAC address to a specific network: HostConfig.NetworkMode must \
                     match the identity of a network in NetworkSettings.Networks",
                );
            }
            None => {}
        }
        let mut requests = BTreeMap::new();
        for (name, settings) in networks {
            let given = given.get(&name).unwrap_or(&name);
            let request = ConnectRequest {
                network: self.inner.first_reference(given, &name).await,
                settings,
                ..ConnectRequest::default()
            };
            requests.insert(name, request);
        }
        Ok(requests)
    }
}

fn host_name() -> String {
    let name = std::fs::read_to_string("/proc/sys/kernel/hostname").unwrap_or_default();
    name.trim().to_owned()
}
