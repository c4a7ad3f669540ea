//! `docker rename` and `docker update`.

use engine_types::container::{ContainerUpdate, Resources};
use engine_types::{Error, Result};

use crate::container::tool_files;
use crate::container::validate::check_restart;
use crate::engine::Engine;
use crate::error::Doing;
use crate::names;
use crate::runtime::{cgroup, systemd};
use crate::spec::resources;

impl Engine {
    pub async fn rename(&self, id: &str, name: &str) -> Result<()> {
        let container = self.inner.containers.find(id)?;
        if name.is_empty() {
            return Err(Error::invalid("Neither old nor new names may be empty"));
        }
        if container.with(|record| record.managed) {
            return Err(Error::forbidden(
                "cannot rename the container of a task: the swarm finds it by its name",
            ));
        }
        let name = names::validate(name)?;
        let _lock = container.lock_lifecycle().await?;
        let old = container.name();
        if old == name {
            return Err(Error::invalid(
                "Renaming a container with the same name as its current name",
            ));
        }
        self.inner
            .containers
            .reserve(name, &container.id)
            .map_err(|error| error.context("Error when allocating new name"))?;
        if container.process().is_some()
            && let Err(error) = self.inner.networks.rename(&container.id, name).await
        {
            self.inner.containers.release(name, &container.id);
            return Err(error);
        }
        container.change(|record| name.clone_into(&mut record.name));
        self.inner.containers.release(&old, &container.id);
        self.inner.save(&container)?.await?;
        let folder = self.inner.data_dir(&container.id);
        if let Err(error) = tool_files::describe(&folder, &container.id, &container.record()) {
            tracing::warn!(id = container.id, %error, "monitoring tools keep the container's previous name");
        }
        self.inner
            .event(&container, "rename", &[("oldName", format!("/{old}"))]);
        Ok(())
    }

    pub async fn update(&self, id: &str, update: ContainerUpdate) -> Result<Vec<String>> {
        let container = self.inner.containers.find(id)?;
        let _lock = container.lock_lifecycle().await?;
        let mut host = container.with(|record| record.host_config.clone());
        let new = &update.resources;
        let own = &mut host.resources;
        check_updatable(own, new)?;
        macro_rules! set {
            ($($field:ident),*) => { $(replace(&mut own.$field, &new.$field);)* };
        }
        set!(
            cpu_shares,
            memory,
            nano_cpus,
            blkio_weight,
            cpu_period,
            cpu_quota,
            cpu_realtime_period,
            cpu_realtime_runtime,
            cpuset_cpus,
            cpuset_mems,
            kernel_memory,
            kernel_memory_tcp,
            memory_reservation,
            memory_swap,
            pids_limit
        );
        if !update.restart_policy.name.is_empty() {
            if host.auto_remove && update.restart_policy.name != "no" {
                return Err(Error::conflict(
                    "Restart policy cannot be updated because AutoRemove is enabled for the container",
                ));
            }
            host.restart_policy = update.restart_policy.clone();
            check_restart(&host)?;
        }
        // No limit is stored as 0, so that it also replaces a limit that the container had.
        host.resources.pids_limit = host.resources.pids_limit.map(|limit| limit.max(0));
        let warnings = resources::discard_unsupported(&mut host.resources);
        resources::validate(&host.resources)?;
        if container.process().is_some() {
            let limits = serde_json::to_vec(&resources::cgroup(&host.resources)?)
                .doing("encode the limits")?;
            self.inner
                .runtimes
                .run_with_input(
                    &host.runtime,
                    &["update", "--resources", "-", &container.id],
                    Some(&limits),
                )
                .await
                .map_err(|error| {
                    error.context(format!("Cannot update container {}", container.id))
                })?;
            if host.resources.cpu_quota < 0
                && host.resources.nano_cpus == 0
                && self.inner.runtimes.was_created_by_crun(&container.id)
                && cgroup::path(&host, &self.inner.config.cgroup_parent, &container.id)
                    .ends_with(".scope")
            {
                systemd::remove_cpu_quota(&container.id)
                    .await
                    .doing("remove the CPU quota")?;
            }
        }
        container.change(|record| record.host_config = host);
        self.inner.save(&container)?.await?;
        self.inner.event(&container, "update", &[]);
        Ok(warnings)
    }
}

/// Refuses to change what is fixed when a container is created. Clients may send empty values, or
/// those that the container has.
fn check_updatable(own: &Resources, new: &Resources) -> Result<()> {
    macro_rules! changes {
        ($field:ident) => {
            new.$field.as_ref().is_some_and(is_set) && new.$field != own.$field
        };
    }
    for (name, is_changed) in [
        ("BlkioWeightDevice", changes!(blkio_weight_device)),
        ("BlkioDeviceReadBps", changes!(blkio_device_read_bps)),
        ("BlkioDeviceWriteBps", changes!(blkio_device_write_bps)),
        ("BlkioDeviceReadIOps", changes!(blkio_device_read_i_ops)),
        ("BlkioDeviceWriteIOps", changes!(blkio_device_write_i_ops)),
        ("Devices", changes!(devices)),
        ("DeviceCgroupRules", changes!(device_cgroup_rules)),
        ("DeviceRequests", changes!(device_requests)),
        ("Ulimits", changes!(ulimits)),
        ("OomKillDisable", changes!(oom_kill_disable)),
        (
            "MemorySwappiness",
            changes!(memory_swappiness) && new.memory_swappiness != Some(-1),
        ),
        (
            "CgroupParent",
            !new.cgroup_parent.is_empty() && new.cgroup_parent != own.cgroup_parent,
        ),
    ] {
        if is_changed {
            return Err(Error::invalid(format!(
                "{name} cannot be updated: create the container again"
            )));
        }
    }
    Ok(())
}

fn is_set<T: Default + PartialEq>(value: &T) -> bool {
    *value != T::default()
}

/// Takes over a new value. Zero and empty ones mean "unchanged".
fn replace<T: Clone + Default + PartialEq>(value: &mut T, new: &T) {
    if is_set(new) {
        value.clone_from(new);
    }
}
