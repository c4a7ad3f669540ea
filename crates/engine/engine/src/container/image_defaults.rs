//! Fills gaps in a container's configuration from its image.

use std::collections::{BTreeMap, BTreeSet};

use engine_types::PortSet;
use engine_types::container::Config;

/// Takes from the image what the request does not set, like `merge` in moby's `daemon/commit.go`.
pub(crate) fn merge(config: &mut Config, image: &Config) {
    fn fill<T: Clone + Default + PartialEq>(value: &mut T, from: &T) {
        if *value == T::default() {
            value.clone_from(from);
        }
    }
    fn union<T: Clone>(
        value: &mut Option<BTreeMap<String, T>>,
        from: &Option<BTreeMap<String, T>>,
    ) {
        for (key, item) in from.iter().flatten() {
            let map = value.get_or_insert_default();
            map.entry(key.clone()).or_insert_with(|| item.clone());
        }
    }
    fill(&mut config.user, &image.user);
    fill(&mut config.working_dir, &image.working_dir);
    fill(&mut config.stop_signal, &image.stop_signal);
    fill(&mut config.stop_timeout, &image.stop_timeout);
    fill(&mut config.shell, &image.shell);
    for (port, nothing) in image.exposed_ports.iter().flat_map(PortSet::iter) {
        config
            .exposed_ports
            .get_or_insert_default()
            .insert(&port, nothing);
    }
    union(&mut config.labels, &image.labels);
    // Images have paths like `data`, which a request may not have.
    for (path, nothing) in image.volumes.iter().flatten() {
        let path = format!("/{}", path.trim_prefix('/'));
        config
            .volumes
            .get_or_insert_default()
            .insert(path, *nothing);
    }
    let key = |text: &String| text.split('=').next().map(str::to_owned);
    let mut keys: BTreeSet<_> = config.env.iter().flatten().map(key).collect();
    for variable in image.env.iter().flatten() {
        if keys.insert(key(variable)) {
            config.env.get_or_insert_default().push(variable.clone());
        }
    }
    let empty = |slice: &Option<Vec<String>>| slice.as_ref().is_none_or(Vec::is_empty);
    if empty(&config.entrypoint) {
        if empty(&config.cmd) {
            config.cmd.clone_from(&image.cmd);
        }
        if config.entrypoint.is_none() {
            config.entrypoint.clone_from(&image.entrypoint);
        }
    }
    // `--entrypoint ""` removes the image's entrypoint.
    if config.entrypoint.as_deref() == Some(&[String::new()]) {
        config.entrypoint = None;
    }
    match (&mut config.healthcheck, &image.healthcheck) {
        (Some(own), Some(image)) => {
            fill(&mut own.test, &image.test);
            fill(&mut own.interval, &image.interval);
            fill(&mut own.timeout, &image.timeout);
            fill(&mut own.start_period, &image.start_period);
            fill(&mut own.start_interval, &image.start_interval);
            fill(&mut own.retries, &image.retries);
        }
        (own @ None, Some(image)) => *own = Some(image.clone()),
        _ => {}
    }
}
