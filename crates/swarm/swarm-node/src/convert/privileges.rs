//! Credential specs and SELinux, seccomp and AppArmor settings of services.

use engine_types::{Base64, Error, Result, swarm};
use swarm_wire::pb;
use swarm_wire::pb::privileges::credential_spec::Source;
use swarm_wire::pb::privileges::{AppArmorOpts, CredentialSpec, SeLinuxContext, SeccompOpts};

use super::enums::{APPARMOR_MODE, SECCOMP_MODE};

pub fn privileges_json(p: &pb::Privileges) -> swarm::Privileges {
    swarm::Privileges {
        credential_spec: p.credential_spec.as_ref().map(credential_spec_json),
        se_linux_context: p.selinux_context.clone().map(|c| swarm::SELinuxContext {
            disable: c.disable,
            user: c.user,
            role: c.role,
            r#type: c.r#type,
            level: c.level,
        }),
        seccomp: p.seccomp.as_ref().map(|s| swarm::SeccompOpts {
            mode: SECCOMP_MODE.word(s.mode),
            profile: (!s.profile.is_empty()).then(|| Base64(s.profile.clone())),
        }),
        app_armor: p.apparmor.as_ref().map(|a| swarm::AppArmorOpts {
            mode: APPARMOR_MODE.word(a.mode),
        }),
        no_new_privileges: p.no_new_privileges,
    }
}

pub fn privileges_pb(p: swarm::Privileges) -> Result<pb::Privileges> {
    let seccomp = p.seccomp.map(|s| {
        Ok::<_, Error>(SeccompOpts {
            mode: SECCOMP_MODE.value(&s.mode)?,
            profile: s.profile.map_or_default(|Base64(text)| text),
        })
    });
    let apparmor = p.app_armor.map(|a| {
        Ok::<_, Error>(AppArmorOpts {
            mode: APPARMOR_MODE.value(&a.mode)?,
        })
    });
    Ok(pb::Privileges {
        credential_spec: p.credential_spec.map(credential_spec_pb).transpose()?,
        selinux_context: p.se_linux_context.map(|c| SeLinuxContext {
            disable: c.disable,
            user: c.user,
            role: c.role,
            r#type: c.r#type,
            level: c.level,
        }),
        seccomp: seccomp.transpose()?,
        apparmor: apparmor.transpose()?,
        no_new_privileges: p.no_new_privileges,
    })
}

fn credential_spec_json(spec: &CredentialSpec) -> swarm::CredentialSpec {
    let mut json = swarm::CredentialSpec::default();
    match spec.source.clone() {
        Some(Source::File(file)) => json.file = file,
        Some(Source::Registry(key)) => json.registry = key,
        Some(Source::Config(id)) => json.config = id,
        None => {}
    }
    json
}

fn credential_spec_pb(spec: swarm::CredentialSpec) -> Result<CredentialSpec> {
    let sources = [
        Source::Config(spec.config),
        Source::File(spec.file),
        Source::Registry(spec.registry),
    ];
    let mut given = sources.into_iter().filter(|source| {
        let (Source::Config(text) | Source::File(text) | Source::Registry(text)) = source;
        !text.is_empty()
    });
    match (given.next(), given.next()) {
        (None, _) => Err(Error::invalid(
            "invalid CredentialSpec: must either provide \"file\", \"registry\", or \"config\" for credential spec",
        )),
        (source, None) => Ok(CredentialSpec { source }),
        (Some(_), Some(_)) => Err(Error::invalid(
            "invalid CredentialSpec: only one of \"config\", \"file\" and \"registry\" can be given",
        )),
    }
}

/// The same as options of `docker run --security-opt`.
pub fn security_options(p: &pb::Privileges) -> Vec<String> {
    let mut options = Vec::new();
    let credentials = p.credential_spec.as_ref();
    if let Some(source) = credentials.and_then(|spec| spec.source.as_ref()) {
        // Only Windows has them: the engine refuses this option, and the task says why.
        options.push(match source {
            Source::File(file) => format!("credentialspec=file://{file}"),
            Source::Registry(key) => format!("credentialspec=registry://{key}"),
            Source::Config(id) => format!("credentialspec=config://{id}"),
        });
    }
    if let Some(c) = &p.selinux_context {
        if c.disable {
            options.push("label=disable".to_owned());
        }
        let parts = [
            ("user", &c.user),
            ("role", &c.role),
            ("type", &c.r#type),
            ("level", &c.level),
        ];
        let given = parts.iter().filter(|(_, value)| !value.is_empty());
        options.extend(given.map(|(part, value)| format!("label={part}:{value}")));
    }
    if let Some(s) = &p.seccomp {
        match SECCOMP_MODE.static_word(s.mode) {
            "unconfined" => options.push("seccomp=unconfined".to_owned()),
            "custom" => options.push(format!("seccomp={}", String::from_utf8_lossy(&s.profile))),
            _ => {}
        }
    }
    let apparmor = p
        .apparmor
        .as_ref()
        .map(|a| APPARMOR_MODE.static_word(a.mode));
    if apparmor == Some("disabled") {
        options.push("apparmor=unconfined".to_owned());
    }
    if p.no_new_privileges {
        options.push("no-new-privileges".to_owned());
    }
    options
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn privileges_reach_the_container() {
        let json = r#"{"CredentialSpec":{"Config":"","File":"gmsa.json","Registry":""},"SELinuxContext":{"Disable":true,"User":"","Role":"","Type":"","Level":"s0"},
            "Seccomp":{"Mode":"custom","Profile":"e30="},"AppArmor":{"Mode":"disabled"},"NoNewPrivileges":true}"#;
        let given: swarm::Privileges = serde_json::from_str(json).unwrap();
        let stored = privileges_pb(given.clone()).unwrap();
        assert_eq!(privileges_json(&stored), given);
        let options = [
            "credentialspec=file://gmsa.json",
            "label=disable",
            "label=level:s0",
            "seccomp={}",
            "apparmor=unconfined",
            "no-new-privileges",
        ];
        assert_eq!(security_options(&stored), options);
    }
}
