//! Manifests and indexes of images, in Docker's and the OCI's format, which differ only in media types.

use engine_types::null_default;
use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};

use crate::{Error, Result};

pub(crate) const DOCKER_MANIFEST: &str = "application/vnd.docker.distribution.manifest.v2+json";
pub(crate) const ACCEPTED: &str = "application/vnd.docker.distribution.manifest.v2+json, \
     application/vnd.docker.distribution.manifest.list.v2+json, application/vnd.oci.image.manifest.v1+json, \
     application/vnd.oci.image.index.v1+json";

/// A reference to a blob or manifest.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Descriptor {
    #[serde(default)]
    pub media_type: String,
    pub size: u64,
    /// `sha256:…`
    pub digest: String,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub platform: Option<Platform>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Platform {
    #[serde(default)]
    pub architecture: String,
    #[serde(default)]
    pub os: String,
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub variant: String,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Manifest {
    Image {
        config: Descriptor,
        layers: Vec<Descriptor>,
    },
    /// One manifest for each platform.
    Index(Vec<Descriptor>),
}

/// A manifest as a registry sent it.
#[derive(Clone, Debug)]
pub struct Fetched {
    pub media_type: String,
    pub size: u64,
    pub digest: String,
    pub manifest: Manifest,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct Raw {
    #[serde(default, deserialize_with = "null_default")]
    schema_version: u32,
    config: Option<Descriptor>,
    layers: Option<Vec<Descriptor>>,
    manifests: Option<Vec<Descriptor>>,
}

impl Manifest {
    pub fn parse(bytes: &[u8]) -> Result<Self> {
        let invalid =
            |text: &dyn std::fmt::Display| Error::Fatal(format!("invalid manifest: {text}"));
        let raw: Raw = engine_types::from_json(bytes).map_err(|error| invalid(&error))?;
        let manifest = match raw {
            Raw {
                schema_version: 1, ..
            } => {
                return Err(Error::Fatal(
                    "Docker Image manifest version 2, schema 1 is not supported: push the image again with a current \
                     version of Docker"
                        .into(),
                ));
            }
            Raw {
                manifests: Some(manifests),
                ..
            } => Self::Index(manifests),
            Raw {
                config: Some(config),
                layers,
                ..
            } => Self::Image {
                config,
                layers: layers.unwrap_or_default(),
            },
            _ => {
                return Err(invalid(
                    &"it describes neither an image nor an index of images",
                ));
            }
        };
        // Digests become names of files and parts of URLs.
        let wrong = manifest.descriptors().find(|d| !is_digest(&d.digest));
        if let Some(wrong) = wrong {
            return Err(invalid(&format!("unsupported digest {:?}", wrong.digest)));
        }
        Ok(manifest)
    }

    fn descriptors(&self) -> impl Iterator<Item = &Descriptor> {
        let (config, others) = match self {
            Self::Image { config, layers } => (Some(config), layers),
            Self::Index(manifests) => (None, manifests),
        };
        config.into_iter().chain(others)
    }
}

impl Platform {
    /// Parses `linux/arm64/v8`, `linux/arm64`, `linux` or `arm64`. What is missing is taken from `default`.
    pub fn parse(text: &str, default: &Self) -> engine_types::Result<Self> {
        let parts: Vec<String> = text.split('/').map(str::to_lowercase).collect();
        let valid = |part: &String| {
            let allowed = |b: u8| b.is_ascii_alphanumeric() || matches!(b, b'_' | b'-' | b'.');
            !part.is_empty() && part.bytes().all(allowed)
        };
        let platform = match parts.as_slice() {
            _ if text.is_empty() => default.clone(),
            parts if !parts.iter().all(valid) => return Err(unknown(text)),
            [os] if matches!(os.as_str(), "linux" | "windows" | "darwin" | "freebsd") => Self {
                os: os.clone(),
                ..default.clone()
            },
            [architecture] => Self {
                os: default.os.clone(),
                architecture: architecture.clone(),
                variant: String::new(),
            },
            [os, architecture] => Self {
                os: os.clone(),
                architecture: architecture.clone(),
                variant: String::new(),
            },
            [os, architecture, variant] => Self {
                os: os.clone(),
                architecture: architecture.clone(),
                variant: variant.clone(),
            },
            _ => return Err(unknown(text)),
        };
        Ok(platform.normal())
    }

    /// Uses one name for each architecture (`x86_64` is `amd64`), and leaves out the variant that is meant without one.
    fn normal(mut self) -> Self {
        let architecture = match self.architecture.as_str() {
            "x86_64" | "x86-64" => "amd64",
            "aarch64" => "arm64",
            "i386" | "i686" => "386",
            "armhf" => "arm",
            other => other,
        };
        let usual = match architecture {
            "arm64" => "v8",
            "arm" => "v7",
            "amd64" => "v1",
            _ => "",
        };
        if self.variant == usual {
            self.variant.clear();
        }
        self.architecture = architecture.to_owned();
        self
    }

    /// The index's manifest for this platform. One of another variant is taken only if that is older: arm/v6 runs on v7.
    pub fn choose<'a>(&self, manifests: &'a [Descriptor]) -> Option<&'a Descriptor> {
        let fits = manifests.iter().filter_map(|manifest| {
            let other = manifest.platform.clone()?.normal();
            let same = other.os == self.os && other.architecture == self.architecture;
            same.then_some((manifest, other.variant))
        });
        let fits: Vec<_> = fits.collect();
        let exact = fits.iter().find(|(_, variant)| *variant == self.variant);
        let older = || {
            let own = if self.variant.is_empty() && self.architecture == "arm" {
                "v7"
            } else {
                &self.variant
            };
            let older = fits.iter().filter(|(_, variant)| variant.as_str() < own);
            older.max_by_key(|(_, variant)| variant.clone())
        };
        exact.or_else(older).map(|(manifest, _)| *manifest)
    }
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

fn unknown(text: &str) -> engine_types::Error {
    engine_types::Error::invalid(format!(
        "{text:?}: cannot parse platform specifier: invalid argument"
    ))
}

/// `sha256:` and the hex digest of `bytes`.
pub fn digest(bytes: &[u8]) -> String {
    format!("sha256:{}", hex::encode(Sha256::digest(bytes)))
}

/// Whether this is `sha256:` and 64 lower-case hex digits.
pub fn is_digest(text: &str) -> bool {
    text.strip_prefix("sha256:").is_some_and(|hex| {
        hex.len() == 64 && hex.bytes().all(|b| matches!(b, b'0'..=b'9' | b'a'..=b'f'))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn described(n: u8, platform: &str) -> Descriptor {
        let mut parts = platform.split('/').map(str::to_owned);
        let mut next = || parts.next().unwrap_or_default();
        Descriptor {
            digest: digest(&[n]),
            platform: Some(Platform {
                os: next(),
                architecture: next(),
                variant: next(),
            }),
            ..Descriptor::default()
        }
    }

    #[test]
    fn chooses_the_manifest_for_a_platform() {
        let manifests = [
            described(0, "unknown/unknown"),
            described(1, "linux/amd64"),
            described(2, "linux/arm64/v8"),
            described(3, "linux/arm/v5"),
            described(4, "linux/arm/v6"),
        ];
        let host = Platform::parse("linux/amd64", &Platform::default()).unwrap();
        let check = |wanted: &str, expected: Option<u8>| {
            let platform = Platform::parse(wanted, &host).unwrap();
            let chosen = platform.choose(&manifests).map(|m| m.digest.clone());
            assert_eq!(chosen, expected.map(|n| digest(&[n])), "{wanted}");
        };
        check("", Some(1));
        check("linux", Some(1));
        check("linux/x86_64", Some(1));
        check("aarch64", Some(2));
        check("linux/arm64/v8", Some(2));
        check("linux/arm/v7", Some(4));
        check("linux/arm/v5", Some(3));
        check("linux/s390x", None);
        check("windows", None);
        for invalid in ["/", "a/b/c/d", "linux/", "a b"] {
            assert!(Platform::parse(invalid, &host).is_err(), "{invalid}");
        }
    }

    #[test]
    fn parses_manifests() {
        let parse = |text: String| Manifest::parse(text.as_bytes());
        let blob = |n: u8| {
            format!(
                r#"{{"mediaType":"x","size":{n},"digest":"{}"}}"#,
                digest(&[n])
            )
        };
        let image = parse(format!(
            r#"{{"schemaVersion":2,"config":{},"layers":[{},{}]}}"#,
            blob(1),
            blob(2),
            blob(3)
        ));
        let Ok(Manifest::Image { config, layers }) = image else {
            panic!("{image:?}");
        };
        assert_eq!((config.size, layers[1].size), (1, 3));
        assert!(matches!(
            parse(format!(r#"{{"manifests":[{}]}}"#, blob(1))),
            Ok(Manifest::Index(manifests)) if manifests.len() == 1
        ));
        for (text, expected) in [
            ("[]", "invalid manifest"),
            ("{}", "neither an image nor"),
            (r#"{"schemaVersion":1}"#, "schema 1"),
            (
                r#"{"config":{"size":1,"digest":"sha256:../x"}}"#,
                "unsupported digest",
            ),
        ] {
            let error = parse(text.to_owned()).unwrap_err().to_string();
            assert!(error.contains(expected), "{text}: {error}");
        }
    }
}
