//! Checks whether this engine can use objects that another engine has created.

use std::collections::BTreeMap;

use engine_types::Result;
use image_name::Reference;

use crate::config::{Config, Defaults};
use crate::container::validate::check_settings;
use crate::log::config::check_log;
use crate::model::image::ImageFile;
use crate::model::record::Record;
use crate::runtime::oci::Runtimes;
use crate::runtime::programs::init_program;
use crate::spec::cdi;
use crate::volume::device;
use crate::volume::names::check_local;

/// Checks a container's settings. With the daemon's configuration, also checks that its runtime,
/// init program and CDI devices are there.
pub fn check_container(record: &Record, daemon: Option<&Config>) -> Result<()> {
    let host = &record.host_config;
    check_settings(record, daemon.map_or(&Defaults::default(), |d| &d.defaults))?;
    check_log(&host.log_config)?;
    let Some(daemon) = daemon else {
        return Ok(());
    };
    Runtimes::new(daemon).binary(&host.runtime)?;
    if daemon.defaults.has_init(host) {
        init_program(&daemon.defaults)?;
    }
    let requests = host.resources.device_requests.as_deref();
    cdi::find(requests.unwrap_or_default(), &daemon.device_specs).map(drop)
}

pub fn check_image(config: &str) -> Result<(), String> {
    ImageFile::parse_new(config).map(drop)
}

/// Checks a volume of the driver `local`.
pub fn check_volume(name: &str, options: &BTreeMap<String, String>) -> Result<()> {
    check_local(name)?;
    device::check(options)
}

/// An image's tag or digest as this engine shows it.
pub fn familiar_name(name: &str) -> Result<String> {
    Ok(Reference::parse(name)?.name())
}
