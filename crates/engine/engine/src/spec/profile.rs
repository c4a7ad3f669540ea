//! Translates seccomp profiles from Docker's JSON format to that of the OCI runtime. Rules for other architectures,
//! capabilities and kernels are left out.

use engine_types::{Error, GoJson, Result};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

/// Keys are read in any case, as Go does.
#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct Profile {
    default_action: String,
    default_errno_ret: Option<u32>,
    flags: Option<Vec<String>>,
    listener_path: Option<String>,
    listener_metadata: Option<String>,
    architectures: Option<Vec<String>>,
    arch_map: Option<Vec<Architecture>>,
    syscalls: Option<Vec<Call>>,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct Architecture {
    architecture: String,
    sub_architectures: Option<Vec<String>>,
}

#[derive(Deserialize)]
struct Call {
    name: Option<String>,
    names: Option<Vec<String>>,
    includes: Option<Condition>,
    excludes: Option<Condition>,
    action: String,
    #[serde(rename = "errnoRet")]
    errno: Option<u32>,
    args: Option<Vec<Argument>>,
}

#[derive(Default, Deserialize, Serialize)]
#[serde(rename_all = "camelCase", default)]
struct Argument {
    index: u32,
    value: u64,
    value_two: u64,
    op: String,
}

#[derive(Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
struct Condition {
    arches: Option<Vec<String>>,
    caps: Option<Vec<String>>,
    min_kernel: Option<String>,
}

/// Properties of host and container that conditions in a profile refer to.
pub(super) struct Machine<'a> {
    /// `std::env::consts::ARCH`
    pub architecture: &'a str,
    /// `uname -r`
    pub kernel: &'a str,
    pub capabilities: &'a [String],
}

impl Machine<'_> {
    pub fn has(&self, capability: &str) -> bool {
        self.capabilities.iter().any(|held| held == capability)
    }
}

/// Translates a profile. `None` if it filters nothing.
pub(super) fn translate(text: &str, machine: &Machine<'_>) -> Result<Option<Value>> {
    let invalid = |text: &str| Error::invalid(format!("invalid seccomp profile: {text}"));
    let text = disk::decode_text(text.as_bytes());
    let value = disk::parse_json(&text).map_err(|error| invalid(&error.to_string()))?;
    // Docker also runs without a filter if it knows none of the keys. Here that is an error.
    if value == json!({}) {
        return Ok(None);
    }
    let profile =
        Profile::deserialize(GoJson(&value)).map_err(|error| invalid(&error.to_string()))?;
    let calls = profile.syscalls.unwrap_or_default();
    let mut architectures = profile.architectures.unwrap_or_default();
    let map = profile.arch_map.unwrap_or_default();
    if !architectures.is_empty() && !map.is_empty() {
        return Err(invalid("use either 'architectures' or 'archMap'"));
    }
    let (short, full) = names(machine.architecture);
    if let Some(own) = map.into_iter().find(|a| a.architecture == full) {
        architectures.push(own.architecture);
        architectures.extend(own.sub_architectures.unwrap_or_default());
    }
    let mut rules = Vec::new();
    for call in calls {
        let names = match (call.name, call.names.unwrap_or_default()) {
            (Some(name), names) if !name.is_empty() => match names.is_empty() {
                true => vec![name],
                false => return Err(invalid("use either 'name' or 'names'")),
            },
            (_, names) => names,
        };
        if !call.includes.unwrap_or_default().all(short, machine)
            || call.excludes.unwrap_or_default().any(short, machine)
        {
            continue;
        }
        // Runtimes skip the names that they do not know, which would leave the call allowed.
        let is_foreign = |c: char| !c.is_ascii_alphanumeric() && c != '_';
        if call.action != "SCMP_ACT_ALLOW"
            && let Some(name) = names.iter().find(|name| name.contains(is_foreign))
        {
            return Err(invalid(&format!(
                "{name:?} is not the name of a system call"
            )));
        }
        let mut rule = json!({"names": names, "action": call.action});
        if let Some(errno) = call.errno {
            rule["errnoRet"] = json!(errno);
        }
        if let Some(arguments) = call.args {
            rule["args"] = json!(arguments);
        }
        rules.push(rule);
    }
    let filter = [
        ("defaultAction", json!(profile.default_action)),
        ("defaultErrnoRet", json!(profile.default_errno_ret)),
        ("flags", json!(profile.flags)),
        ("listenerPath", json!(profile.listener_path)),
        ("listenerMetadata", json!(profile.listener_metadata)),
        ("architectures", json!(architectures)),
        ("syscalls", json!(rules)),
    ];
    Ok(Some(
        filter
            .into_iter()
            .filter(|(_, value)| !value.is_null())
            .collect(),
    ))
}

impl Condition {
    fn all(&self, architecture: &str, machine: &Machine<'_>) -> bool {
        let has = |name: &String| machine.has(name);
        let is =
            |arches: &Vec<String>| arches.is_empty() || arches.iter().any(|a| a == architecture);
        self.arches.as_ref().is_none_or(is)
            && self.caps.iter().flatten().all(has)
            && self.newer(machine).is_none_or(|newer| newer)
    }

    fn any(&self, architecture: &str, machine: &Machine<'_>) -> bool {
        self.arches.iter().flatten().any(|a| a == architecture)
            || self.caps.iter().flatten().any(|name| machine.has(name))
            || self.newer(machine) == Some(true)
    }

    fn newer(&self, machine: &Machine<'_>) -> Option<bool> {
        Some(version(machine.kernel) >= version(self.min_kernel.as_ref()?))
    }
}

/// Major and minor version.
fn version(text: &str) -> (u32, u32) {
    let mut numbers = text
        .split(|c: char| !c.is_ascii_digit())
        .map(|number| number.parse().unwrap_or(0));
    (numbers.next().unwrap_or(0), numbers.next().unwrap_or(0))
}

/// The name of an architecture in Docker's conditions, and in libseccomp.
fn names(architecture: &str) -> (&str, &str) {
    match architecture {
        "x86_64" => ("amd64", "SCMP_ARCH_X86_64"),
        "aarch64" => ("arm64", "SCMP_ARCH_AARCH64"),
        "powerpc64" => ("ppc64le", "SCMP_ARCH_PPC64LE"),
        "riscv64" => ("riscv64", "SCMP_ARCH_RISCV64"),
        "s390x" => ("s390x", "SCMP_ARCH_S390X"),
        other => (other, ""),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn translated(profile: Value, capabilities: &[&str]) -> Result<Option<Value>> {
        let capabilities: Vec<String> = capabilities.iter().map(|&c| c.to_owned()).collect();
        let machine = Machine {
            architecture: "x86_64",
            kernel: "5.10.0-9-amd64",
            capabilities: &capabilities,
        };
        translate(&profile.to_string(), &machine)
    }

    #[test]
    fn rules_apply_to_architecture_capabilities_and_kernel() {
        let rule = |name: &str, more: Value| {
            let mut rule =
                json!({"names": [name], "action": "SCMP_ACT_ALLOW", "args": [], "comment": ""});
            rule.as_object_mut()
                .unwrap()
                .extend(more.as_object().unwrap().clone());
            rule
        };
        let profile = json!({
            "defaultAction": "SCMP_ACT_ERRNO",
            "defaultErrnoRet": 1,
            "archMap": [
                {"architecture": "SCMP_ARCH_AARCH64", "subArchitectures": ["SCMP_ARCH_ARM"]},
                {"architecture": "SCMP_ARCH_X86_64", "subArchitectures": ["SCMP_ARCH_X86"]},
            ],
            "syscalls": [
                rule("always", json!({"includes": {}, "excludes": {}})),
                rule("arm", json!({"includes": {"arches": ["arm64"]}})),
                rule("not-amd", json!({"excludes": {"arches": ["amd64"]}})),
                rule("admin", json!({"includes": {"caps": ["CAP_SYS_ADMIN"]}})),
                rule("not-admin", json!({"excludes": {"caps": ["CAP_SYS_ADMIN"]}})),
                rule("old", json!({"includes": {"minKernel": "4.8"}})),
                rule("new", json!({"includes": {"minKernel": "5.11"}})),
                {"name": "one", "action": "SCMP_ACT_ERRNO", "errnoRet": 38},
            ],
        });
        let names = |capabilities: &[&str]| {
            let filter = translated(profile.clone(), capabilities).unwrap().unwrap();
            let rules = filter["syscalls"].as_array().unwrap();
            let names: Vec<_> = rules
                .iter()
                .map(|r| r["names"][0].as_str().unwrap())
                .collect();
            names.join(" ")
        };
        assert_eq!(names(&[]), "always not-admin old one");
        assert_eq!(names(&["CAP_SYS_ADMIN"]), "always admin old one");
        let filter = translated(profile.clone(), &[]).unwrap().unwrap();
        assert_eq!(
            filter["architectures"],
            json!(["SCMP_ARCH_X86_64", "SCMP_ARCH_X86"])
        );
        assert_eq!(filter["defaultErrnoRet"], 1);
        let last = json!({"names": ["one"], "action": "SCMP_ACT_ERRNO", "errnoRet": 38});
        assert_eq!(filter["syscalls"][3], last);
    }

    #[test]
    fn keys_are_read_in_any_case() {
        let profile = json!({"DefaultAction": "SCMP_ACT_ERRNO", "DEFAULTERRNORET": 38, "Flags": null,
        "archmap": [{"Architecture": "SCMP_ARCH_X86_64", "SubArchitectures": ["SCMP_ARCH_X86"]}],
        "Syscalls": [
            {"Names": ["a"], "Action": "SCMP_ACT_ALLOW", "Args": [{"Index": 1, "Value": 2, "Op": "SCMP_CMP_EQ"}]},
            {"Name": "b", "Action": "SCMP_ACT_ALLOW", "Includes": {"Caps": ["CAP_SYS_ADMIN"]}},
            {"Name": "c", "Action": "SCMP_ACT_ALLOW", "Excludes": {"MinKernel": "4.8"}},
        ]});
        let expected = json!({"defaultAction": "SCMP_ACT_ERRNO", "defaultErrnoRet": 38,
            "architectures": ["SCMP_ARCH_X86_64", "SCMP_ARCH_X86"],
            "syscalls": [{"names": ["a"], "action": "SCMP_ACT_ALLOW",
                          "args": [{"index": 1, "value": 2, "valueTwo": 0, "op": "SCMP_CMP_EQ"}]}]});
        assert_eq!(translated(profile, &[]).unwrap(), Some(expected));
    }

    #[test]
    fn an_empty_profile_filters_nothing_and_a_wrong_one_is_refused() {
        assert!(translated(json!({}), &[]).unwrap().is_none());
        for wrong in [
            json!([1]),
            json!(null),
            json!({"spec": {"defaultAction": "SCMP_ACT_ERRNO"}}),
            json!({"defaultAction": "SCMP_ACT_ALLOW", "syscalls": [{"names": ["mkdir "], "action": "SCMP_ACT_ERRNO"}]}),
            json!({"defaultAction": "SCMP_ACT_ALLOW", "syscalls": [{"name": "a", "names": ["b"], "action": "SCMP_ACT_ALLOW"}]}),
            json!({"defaultAction": "SCMP_ACT_ALLOW", "architectures": ["a"], "archMap": [{"architecture": "b"}]}),
        ] {
            let error = translated(wrong.clone(), &[]).unwrap_err();
            assert!(
                error.message.starts_with("invalid seccomp profile: "),
                "{wrong}: {}",
                error.message
            );
        }
    }
}
