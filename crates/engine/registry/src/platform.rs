//! Operating systems and processors that images are made for.

use engine_types::{Error, Result};
use serde::{Deserialize, Serialize};

const SYSTEMS: &str = "aix android darwin dragonfly freebsd illumos ios js linux netbsd openbsd plan9 solaris windows zos";
const ARCHITECTURES: &str = "386 amd64 arm arm64 loong64 mips mipsle mips64 mips64le ppc ppc64 ppc64le riscv64 s390 s390x sparc sparc64 wasm";

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Platform {
    pub architecture: String,
    pub os: String,
    #[serde(skip_serializing_if = "String::is_empty")]
    pub variant: String,
}

impl Platform {
    /// This host, without the level of its processor.
    pub fn host() -> Self {
        let host = Self {
            os: "linux".to_owned(),
            architecture: std::env::consts::ARCH.to_owned(),
            variant: String::new(),
        };
        host.normal()
    }

    /// This host with the level of its processor, such as `amd64/v3`.
    pub fn host_at_best() -> Self {
        Self {
            variant: processor_level().to_owned(),
            ..Self::host()
        }
    }

    /// Parses `linux/arm64/v8`, `linux/arm64`, `linux`, `arm64`, or the JSON of the OCI. What is missing is this host's.
    /// `None` for an empty text.
    pub fn parse(text: &str) -> Result<Option<Self>> {
        let invalid = |why: &str| Error::invalid(format!("{text:?}: {why}: invalid argument"));
        if text.starts_with('{') {
            let platform: Self = engine_types::from_json(text.as_bytes())?;
            if platform.os.is_empty() || platform.architecture.is_empty() {
                return Err(Error::invalid("both OS and Architecture must be provided"));
            }
            return Ok(Some(platform.normal()));
        }
        let lower = text.to_lowercase();
        let parts: Vec<&str> = lower.split('/').collect();
        let is_valid = |part: &&str| {
            let allowed = |b: u8| b.is_ascii_alphanumeric() || matches!(b, b'_' | b'-' | b'.');
            !part.is_empty() && part.bytes().all(allowed)
        };
        let new = |os: &str, architecture: &str, variant: &str| {
            let platform = Self {
                os: os.to_owned(),
                architecture: architecture.to_owned(),
                variant: variant.to_owned(),
            };
            platform.normal()
        };
        let is_among = |list: &str, name: &str| list.split(' ').any(|known| known == name);
        Ok(Some(match parts[..] {
            [""] => return Ok(None),
            [os, ..] if !is_valid(&os) => {
                return Err(invalid(&format!("{os:?} is an invalid OS component")));
            }
            [word] => {
                let as_os = new(word, &Self::host().architecture, "");
                match new("linux", word, "") {
                    _ if is_among(SYSTEMS, &as_os.os) => as_os,
                    platform if is_among(ARCHITECTURES, &platform.architecture) => platform,
                    _ => return Err(invalid("unknown operating system or architecture")),
                }
            }
            [os, architecture] if parts.iter().all(is_valid) => new(os, architecture, ""),
            [os, architecture, variant] if parts.iter().all(is_valid) => {
                new(os, architecture, variant)
            }
            _ => return Err(invalid("cannot parse platform specifier")),
        }))
    }

    /// Uses one name for each architecture (`x86_64` is `amd64`), and leaves out the variant that is meant without one.
    pub fn normal(mut self) -> Self {
        if self.os == "macos" {
            "darwin".clone_into(&mut self.os);
        }
        let architecture = match self.architecture.as_str() {
            "x86_64" | "x86-64" => "amd64",
            "aarch64" => "arm64",
            "x86" | "i386" | "i686" => "386",
            "powerpc64" => "ppc64le",
            "armhf" | "armel" => "arm",
            other => other,
        };
        self.variant = match (self.architecture.as_str(), self.variant.as_str()) {
            ("armel", _) => "v6".to_owned(),
            ("armhf" | "i386", _) => String::new(),
            // `7`, `v7` and `v7.0` are one variant.
            (_, variant) if architecture.starts_with("arm") && !variant.is_empty() => {
                format!("v{}", variant.trim_prefix('v').trim_suffix(".0"))
            }
            (_, variant) => variant.to_owned(),
        };
        if self.variant == usual_variant(architecture) {
            self.variant.clear();
        }
        self.architecture = architecture.to_owned();
        self
    }

    /// Whether this platform runs images of `other`. The lower the number, the better they fit: older variants come after
    /// newer ones, and 32 bits after 64.
    pub fn rank(&self, other: &Self) -> Option<u32> {
        let other = other.clone().normal();
        if self.os != other.os {
            return None;
        }
        let level = |platform: &Self| {
            let variant = match platform.variant.as_str() {
                "" => usual_variant(&platform.architecture),
                variant => variant,
            };
            variant.trim_start_matches('v').parse::<u32>().ok()
        };
        match (self.architecture.as_str(), other.architecture.as_str()) {
            _ if *self == other => Some(0),
            (own, theirs) if own == theirs => level(self)?.checked_sub(level(&other)?),
            ("amd64", "386") => Some(100),
            ("arm64", "arm") => 108_u32.checked_sub(level(&other)?),
            _ => None,
        }
    }
}

fn usual_variant(architecture: &str) -> &'static str {
    match architecture {
        "arm64" => "v8",
        "arm" => "v7",
        "amd64" => "v1",
        _ => "",
    }
}

#[cfg(target_arch = "x86_64")]
fn processor_level() -> &'static str {
    macro_rules! has {
        ($($feature:tt)*) => { $(std::arch::is_x86_feature_detected!($feature))&&* };
    }
    let levels = [
        has!("cmpxchg16b" "popcnt" "sse3" "sse4.1" "sse4.2" "ssse3"),
        has!("avx" "avx2" "bmi1" "bmi2" "f16c" "fma" "lzcnt" "movbe" "xsave"),
        has!("avx512f" "avx512bw" "avx512cd" "avx512dq" "avx512vl"),
    ];
    ["", "v2", "v3", "v4"][levels.iter().take_while(|has| **has).count()]
}

#[cfg(not(target_arch = "x86_64"))]
fn processor_level() -> &'static str {
    ""
}

impl std::fmt::Display for Platform {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{}/{}", self.os, self.architecture)?;
        match self.variant.as_str() {
            "" => Ok(()),
            variant => write!(f, "/{variant}"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::manifest::Descriptor;

    #[test]
    fn chooses_the_manifests_for_a_platform() {
        let offered = "unknown/unknown linux/386 linux/amd64/v3 linux/amd64 linux/arm64/v8 linux/arm/v5 linux/arm/v6";
        let described = |name: &str| Descriptor {
            digest: name.replace("linux/", ""),
            platform: Platform::parse(name).unwrap(),
            ..Descriptor::default()
        };
        let manifests: Vec<_> = [""]
            .into_iter()
            .chain(offered.split(' '))
            .map(described)
            .collect();
        for (wanted, expected) in [
            ("linux/x86_64", "amd64 386 "),
            ("linux/amd64/v2", "amd64 386 "),
            ("linux/amd64/v4", "amd64/v3 amd64 386 "),
            ("aarch64", "arm64/v8 arm/v6 arm/v5 "),
            (r#"{"os":"linux","architecture":"arm"}"#, "arm/v6 arm/v5 "),
            ("linux/arm/v5", "arm/v5 "),
            ("linux/armel", "arm/v6 arm/v5 "),
            ("linux/arm64/v8.0", "arm64/v8 arm/v6 arm/v5 "),
            ("linux/s390x", ""),
            ("Windows", ""),
        ] {
            let platform = Platform::parse(wanted).unwrap().unwrap();
            let chosen = platform.choose(manifests.clone()).into_iter();
            let chosen: Vec<_> = chosen.map(|manifest| manifest.digest).collect();
            assert_eq!(chosen.join(" "), expected, "{wanted}");
        }
        for invalid in ["/", "a/b/c/d", "linux/", "a b", "nintendo64", "{}"] {
            assert!(Platform::parse(invalid).is_err(), "{invalid}");
        }
    }
}
