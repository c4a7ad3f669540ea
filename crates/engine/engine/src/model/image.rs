//! An image and its configuration file, whose digest is the image's id (OCI image configuration).

use engine_types::{Result, Time, container};
use registry::Platform;
use serde::{Deserialize, Serialize};

use crate::error::Doing;

/// Limits for the configuration of a new image. Docker runs no image with more than 125 layers.
const MAX_VALUES: usize = 200_000;
const MAX_LAYERS: usize = 1000;
const MAX_VOLUMES: usize = 1000;

/// An image as it is stored. The configuration file is kept as its exact text, because its digest is the image's id.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Image {
    #[serde(skip)]
    pub id: String,
    pub file: String,
    /// When it was last given a name.
    pub tagged: Time,
    #[serde(default)]
    pub owner: Owner,
    /// For the result of a build's step: the key by which later builds find it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub step: Option<String>,
    /// [`ImageFile::parent`]
    #[serde(skip)]
    pub parent: String,
}

/// For whom an image is here.
#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize, Deserialize)]
pub(crate) enum Owner {
    /// A user has pulled, built, loaded, tagged or run it, at any time.
    #[default]
    User,
    /// The node has fetched it by itself, and removes it again.
    Swarm,
}

impl Owner {
    pub fn is_user(self) -> bool {
        self == Self::User
    }
}

impl Image {
    /// Reads a stored image. Its configuration file must be valid, because it names the layers that the image needs.
    pub fn decode(bytes: &[u8]) -> serde_json::Result<Self> {
        let mut image: Self = serde_json::from_slice(bytes)?;
        image.parent = image.parse()?.parent;
        Ok(image)
    }

    pub fn parsed(&self) -> Result<ImageFile> {
        self.parse().doing(format!("read image {}", self.id))
    }

    /// Reads keys in any case, as Docker does. Earlier versions skipped keys in another case, and
    /// so may have stored an image with a wrong value under such a key.
    fn parse(&self) -> serde_json::Result<ImageFile> {
        engine_types::from_json(self.file.as_bytes()).or_else(|_| serde_json::from_str(&self.file))
    }
}

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct ImageFile {
    #[serde(deserialize_with = "engine_types::null_default")]
    pub architecture: String,
    #[serde(skip_serializing_if = "String::is_empty")]
    pub author: String,
    #[serde(skip_serializing_if = "String::is_empty")]
    pub comment: String,
    pub config: Option<container::Config>,
    pub created: Option<Time>,
    #[serde(skip_serializing_if = "String::is_empty")]
    pub docker_version: String,
    #[serde(deserialize_with = "engine_types::null_default")]
    pub history: Vec<History>,
    #[serde(deserialize_with = "engine_types::null_default")]
    pub os: String,
    /// Id of the image that a committed or built one was made from.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub parent: String,
    #[serde(deserialize_with = "engine_types::null_default")]
    pub rootfs: RootFs,
    #[serde(skip_serializing_if = "String::is_empty")]
    #[serde(deserialize_with = "engine_types::null_default")]
    pub variant: String,
}

impl ImageFile {
    /// The platform that the image is made for. As in Docker, what it does not name is this host's.
    pub fn platform(&self) -> Platform {
        let host = Platform::host();
        let or = |own: &str, host: String| if own.is_empty() { host } else { own.to_owned() };
        let platform = Platform {
            architecture: or(&self.architecture, host.architecture),
            os: or(&self.os, host.os),
            variant: self.variant.clone(),
        };
        platform.normal()
    }

    /// Whether the image runs on `wanted`. Many images do not name their variant.
    pub fn fits(&self, wanted: &Platform) -> bool {
        let mut own = self.platform();
        if self.variant.is_empty() && own.architecture == wanted.architecture {
            own.variant.clone_from(&wanted.variant);
        }
        wanted.rank(&own).is_some()
    }

    /// Parses the configuration of an image from a registry or an archive, and checks its limits.
    pub fn parse_new(text: &str) -> Result<Self, String> {
        let check = |count: usize, limit: usize, what: &str| {
            if count > limit {
                return Err(format!("it has {count} {what}, and the limit is {limit}"));
            }
            Ok(())
        };
        // Before it is parsed: two bytes of JSON can take a hundred in memory.
        check(count_values(text), MAX_VALUES, "JSON values")?;
        let file: Self =
            engine_types::from_json(text.as_bytes()).map_err(|error| error.to_string())?;
        check(file.rootfs.diff_ids.len(), MAX_LAYERS, "layers")?;
        let volumes = file.config.iter().flat_map(|config| &config.volumes);
        check(volumes.flatten().count(), MAX_VOLUMES, "volumes")?;
        Ok(file)
    }
}

/// Counts the items of all arrays and objects in JSON.
fn count_values(json: &str) -> usize {
    let (mut count, mut in_string, mut bytes) = (1, false, json.bytes());
    while let Some(byte) = bytes.next() {
        match byte {
            b'"' => in_string = !in_string,
            b'\\' => _ = bytes.next(),
            b',' if !in_string => count += 1,
            // The first item has no comma before it.
            b'[' | b'{' if !in_string && !matches!(bytes.clone().next(), Some(b']' | b'}')) => {
                count += 1;
            }
            _ => {}
        }
    }
    count
}

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct History {
    #[serde(skip_serializing_if = "String::is_empty")]
    pub author: String,
    pub created: Option<Time>,
    #[serde(skip_serializing_if = "String::is_empty")]
    pub created_by: String,
    #[serde(skip_serializing_if = "String::is_empty")]
    pub comment: String,
    #[serde(skip_serializing_if = "engine_types::is_empty")]
    pub empty_layer: bool,
}

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct RootFs {
    pub r#type: String,
    /// `null` in an image without layers.
    #[serde(deserialize_with = "engine_types::null_default")]
    pub diff_ids: Vec<String>,
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn the_configuration_of_a_new_image_has_limits() {
        let parse = |file: serde_json::Value| ImageFile::parse_new(&file.to_string());
        let volumes = (0..=MAX_VOLUMES).map(|number| (format!("/{number}"), json!({})));
        let volumes: serde_json::Map<_, _> = volumes.collect();
        for (file, expected) in [
            (
                json!({"history": vec![json!({}); MAX_VALUES + 1]}),
                "JSON values",
            ),
            (
                json!({"rootfs": {"diff_ids": vec![""; MAX_LAYERS + 1]}}),
                "1001 layers",
            ),
            (json!({"config": {"Volumes": volumes}}), "1001 volumes"),
        ] {
            let error = parse(file).unwrap_err();
            assert!(error.contains(expected), "{error}");
        }
        assert_eq!(count_values(r#"{"a":[[["[,"]],{}]}"#), 6);
        parse(json!({"comment": "\",".repeat(3 * MAX_VALUES)})).unwrap();
    }

    #[test]
    fn keys_of_an_images_configuration_are_read_in_any_case() {
        let user = |file: &str| {
            let stored = json!({"file": file, "tagged": Time::default()});
            let image = Image::decode(stored.to_string().as_bytes()).unwrap();
            image.parsed().unwrap().config.unwrap().user
        };
        assert_eq!(user(r#"{"Config": {"user": "nobody"}}"#), "nobody");
        assert_eq!(user(r#"{"config": {"User": "old", "cmd": 5}}"#), "old");
    }
}
