//! Manifests and indexes of images, in Docker's and the OCI's format, which differ only in media types.

use engine_types::null_default;
use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};

use crate::{Error, Platform, Result};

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

impl Platform {
    /// The manifests of an index that may be for this platform, the best one first. Those without a platform come last.
    pub fn choose(&self, manifests: Vec<Descriptor>) -> Vec<Descriptor> {
        let ranked = manifests.into_iter().filter_map(|manifest| {
            let rank = match &manifest.platform {
                Some(other) if *other != Self::default() => self.rank(other)?,
                _ => u32::MAX,
            };
            Some((rank, manifest))
        });
        let mut ranked: Vec<_> = ranked.collect();
        ranked.sort_by_key(|(rank, _)| *rank);
        ranked.into_iter().map(|(_, manifest)| manifest).collect()
    }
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
        std::assert_matches!(
            parse(format!(r#"{{"manifests":[{}]}}"#, blob(1))),
            Ok(Manifest::Index(manifests)) if manifests.len() == 1);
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
