//! The privileges that a plugin asks for, and the settings that it lets the user change.

use std::collections::BTreeSet;

use engine_types::plugin::{Config, Plugin, Privilege, Settings};
use engine_types::{Error, Result};

/// Names and descriptions are Docker's, because clients show them and send them back.
pub(crate) fn privileges(config: &Config) -> Vec<Privilege> {
    let mut all = Vec::new();
    let mut add = |name: &str, description: &str, value: &[String]| {
        all.push(Privilege {
            name: name.to_owned(),
            description: description.to_owned(),
            value: value.to_vec(),
        });
    };
    let yes = ["true".to_owned()];
    let network = &config.network.r#type;
    if !matches!(network.as_str(), "" | "null" | "bridge") {
        add(
            "network",
            "permissions to access a network",
            std::slice::from_ref(network),
        );
    }
    if config.ipc_host {
        add(
            "host ipc namespace",
            "allow access to host ipc namespace",
            &yes,
        );
    }
    if config.pid_host {
        add(
            "host pid namespace",
            "allow access to host pid namespace",
            &yes,
        );
    }
    for mount in config
        .mounts
        .iter()
        .flatten()
        .filter(|m| m.source.is_some())
    {
        add("mount", "host path to mount", mount.source.as_slice());
    }
    for device in config
        .linux
        .devices
        .iter()
        .flatten()
        .filter(|d| d.path.is_some())
    {
        add("device", "host device to access", device.path.as_slice());
    }
    if config.linux.allow_all_devices {
        add(
            "allow-all-devices",
            "allow 'rwm' access to all devices",
            &yes,
        );
    }
    let capabilities = config.linux.capabilities.as_deref().unwrap_or_default();
    if !capabilities.is_empty() {
        add(
            "capabilities",
            "list of additional capabilities required",
            capabilities,
        );
    }
    all
}

/// Fails unless the user has granted all that the plugin asks for. Its tag may have moved since the question.
pub(crate) fn check_privileges(config: &Config, granted: &[Privilege]) -> Result<()> {
    fn pairs(privileges: &[Privilege]) -> BTreeSet<(&String, &String)> {
        let values = privileges.iter();
        values
            .flat_map(|one| one.value.iter().map(move |value| (&one.name, value)))
            .collect()
    }
    match pairs(&privileges(config))
        .difference(&pairs(granted))
        .next()
    {
        Some((name, value)) => Err(Error::invalid(format!(
            "incorrect privileges: the plugin needs {name} {value:?}, which was not granted"
        ))),
        None => Ok(()),
    }
}

pub(crate) fn defaults(config: &Config) -> Settings {
    let variables = config.env.iter().flatten();
    let env = variables.filter_map(|v| Some(format!("{}={}", v.name, v.value.as_ref()?)));
    Settings {
        args: config.args.value.clone().unwrap_or_default(),
        devices: config.linux.devices.clone().unwrap_or_default(),
        env: env.collect(),
        mounts: config.mounts.clone().unwrap_or_default(),
    }
}

/// Applies one argument of `docker plugin set`: `NAME=VALUE` or `NAME.FIELD=VALUE`. No error shows the value, which may be a secret.
pub(crate) fn set(plugin: &mut Plugin, assignment: &str) -> Result<()> {
    let (key, value) = assignment.split_once('=').unwrap_or((assignment, ""));
    if key.is_empty() {
        return Err(Error::invalid(
            "invalid format, must be <name>[.<field>][=<value>]",
        ));
    }
    let Plugin {
        config, settings, ..
    } = plugin;
    let is_meant = |name: &str, field: &str| key == name || key == format!("{name}.{field}");
    let check = |settable: &Option<Vec<String>>, field: &str| {
        if settable.iter().flatten().any(|allowed| allowed == field) {
            return Ok(());
        }
        Err(Error::invalid(format!("{key:?} is not settable")))
    };
    if let Some(variable) = config
        .env
        .iter()
        .flatten()
        .find(|v| is_meant(&v.name, "value"))
    {
        check(&variable.settable, "value")?;
        let prefix = format!("{}=", variable.name);
        let entry = format!("{prefix}{value}");
        match settings.env.iter_mut().find(|old| old.starts_with(&prefix)) {
            Some(old) => *old = entry,
            None => settings.env.push(entry),
        }
    } else if let Some(mount) = config
        .mounts
        .iter_mut()
        .flatten()
        .find(|m| is_meant(&m.name, "source"))
    {
        check(&mount.settable, "source")?;
        // Docker shows the new path in the configuration too, and runs the plugin with that one.
        mount.source = Some(value.to_owned());
        settings.mounts = config.mounts.clone().unwrap_or_default();
    } else if let Some(device) = config
        .linux
        .devices
        .iter_mut()
        .flatten()
        .find(|d| is_meant(&d.name, "path"))
    {
        check(&device.settable, "path")?;
        device.path = Some(value.to_owned());
        settings.devices = config.linux.devices.clone().unwrap_or_default();
    } else if is_meant(&config.args.name, "value") {
        check(&config.args.settable, "value")?;
        let words = value.split(' ').filter(|word| !word.is_empty());
        settings.args = words.map(str::to_owned).collect();
    } else {
        return Err(Error::invalid(format!(
            "setting {key:?} not found in the plugin configuration"
        )));
    }
    Ok(())
}

/// Gives the new version of a plugin what the user has changed in the old one, as far as that is still settable. `original` is the
/// old configuration without those changes.
pub(crate) fn carry_over(original: &Config, old: &Plugin, new: &mut Plugin) {
    let unchanged = defaults(original);
    let mut assignments = old.settings.env.clone();
    assignments.retain(|entry| !unchanged.env.contains(entry));
    for mount in old
        .config
        .mounts
        .iter()
        .flatten()
        .filter(|mount| !unchanged.mounts.contains(mount))
    {
        assignments.extend(
            mount
                .source
                .iter()
                .map(|path| format!("{}.source={path}", mount.name)),
        );
    }
    for device in old
        .config
        .linux
        .devices
        .iter()
        .flatten()
        .filter(|device| !unchanged.devices.contains(device))
    {
        assignments.extend(
            device
                .path
                .iter()
                .map(|path| format!("{}.path={path}", device.name)),
        );
    }
    if old.settings.args != unchanged.args {
        assignments.push(format!(
            "{}={}",
            old.config.args.name,
            old.settings.args.join(" ")
        ));
    }
    for assignment in assignments {
        let _ = set(new, &assignment);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn plugin(version: u8) -> Plugin {
        let text = format!(
            r#"{{"env": [{{"name": "A", "value": "{version}", "settable": ["value"]}}, {{"name": "B.c", "settable": ["value"]}},
                         {{"name": "FIXED", "value": "{version}"}}],
                "mounts": [{{"name": "state", "source": "/a", "settable": ["source"]}},
                           {{"name": "other", "source": "/{version}", "settable": ["source"]}}],
                "linux": {{"capabilities": ["CAP_SYS_ADMIN", "CAP_NET_ADMIN"]}},
                "args": {{"name": "args", "value": ["-{version}"], "settable": ["value"]}}}}"#
        );
        let config = engine_types::from_json(text.as_bytes()).unwrap();
        Plugin {
            settings: defaults(&config),
            config,
            ..Plugin::default()
        }
    }

    #[test]
    fn an_upgrade_keeps_what_the_user_has_set() {
        let mut old = plugin(1);
        for assignment in ["B.c=x=y", "state.source=/b", "args=-v  -w"] {
            set(&mut old, assignment).unwrap();
        }
        let mut new = plugin(2);
        carry_over(&plugin(1).config, &old, &mut new);
        assert_eq!(new.settings.env, ["A=2", "FIXED=2", "B.c=x=y"]);
        assert_eq!(new.settings.mounts[0].source.as_deref(), Some("/b"));
        assert_eq!(new.settings.mounts[1].source.as_deref(), Some("/2"));
        assert_eq!(new.settings.args, ["-v", "-w"]);
    }

    #[test]
    fn other_settings_are_refused_without_their_values() {
        for (assignment, expected) in [
            ("FIXED=secret", "\"FIXED\" is not settable"),
            (
                "state.destination=secret",
                "setting \"state.destination\" not found",
            ),
            ("=secret", "invalid format"),
        ] {
            let error = set(&mut plugin(1), assignment).unwrap_err().message;
            assert!(
                error.starts_with(expected) && !error.contains("secret"),
                "{error}"
            );
        }
    }

    #[test]
    fn each_privilege_has_to_be_granted() {
        let config = plugin(1).config;
        let all = privileges(&config);
        check_privileges(&config, &all).unwrap();
        for index in 0..all.len() {
            let mut granted = all.clone();
            granted[index].value.pop();
            assert!(check_privileges(&config, &granted).is_err());
        }
    }
}
