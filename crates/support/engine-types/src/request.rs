//! Parses the JSON of requests like Go does, because clients rely on it: the names of fields match in any case, and `null` is the
//! same as a missing field. Keys of maps (labels, networks, options) keep their case.

use std::collections::BTreeMap;

use serde::de::value::{MapDeserializer, SeqDeserializer};
use serde::de::{
    DeserializeOwned, Deserializer, Error as _, IntoDeserializer, Unexpected, Visitor,
};
use serde_json::{Error, Map, Value};

/// Parses JSON. Errors have the words of Docker, which are those of Go's parser.
pub fn from_json<T: DeserializeOwned>(text: &[u8]) -> crate::Result<T> {
    decode(&parse(text)?)
}

/// Like [`from_json`], within the [limits](crate::limits) of a request.
pub fn from_request<T: DeserializeOwned>(text: &[u8]) -> crate::Result<T> {
    let value = parse(text)?;
    crate::limits::check(&value)?;
    decode(&value)
}

fn parse(text: &[u8]) -> crate::Result<Value> {
    serde_json::from_slice(text).map_err(|error| syntax_error(text, &error))
}

fn decode<T: DeserializeOwned>(value: &Value) -> crate::Result<T> {
    T::deserialize(GoJson(value)).map_err(|e| crate::Error::invalid(format!("invalid JSON: {e}")))
}

/// Decodes a daemon's reply by the same rules. Go writes `null` for an empty list, also as the whole reply.
pub fn from_reply<T: Default + DeserializeOwned>(reply: &Value) -> Result<T, Error> {
    crate::null_default(GoJson(reply))
}

/// Translates an error of `serde_json`, which can only be told apart by its text.
fn syntax_error(text: &[u8], error: &Error) -> crate::Error {
    let words = error.to_string();
    if words.starts_with("trailing characters") {
        return crate::Error::invalid("unexpected content after JSON");
    }
    if error.is_eof() {
        return crate::Error::invalid("invalid JSON: unexpected EOF");
    }
    let places = [
        (
            "key must be a string",
            "looking for beginning of object key string",
        ),
        ("expected value", "looking for beginning of value"),
        ("expected `:`", "after object key"),
        ("expected `,` or `}`", "after object key:value pair"),
        ("expected `,` or `]`", "after array element"),
    ];
    let place = places.iter().find(|(ours, _)| words.starts_with(ours));
    let line = text
        .split(|byte| *byte == b'\n')
        .nth(error.line().saturating_sub(1));
    let character = line.and_then(|line| line.get(error.column().saturating_sub(1)));
    let words = match (place, character) {
        (Some((_, place)), Some(&byte)) => {
            format!("invalid character {:?} {place}", char::from(byte))
        }
        _ => words,
    };
    crate::Error::invalid(format!("invalid JSON: {words}"))
}

/// Deserializes structs at any depth by Go's rules.
#[derive(Clone, Copy)]
pub struct GoJson<'a>(pub &'a Value);

/// Finds the values of a struct's fields. It is not generic, so that it is compiled once.
fn known_fields<'a>(
    map: Option<&'a Map<String, Value>>,
    fields: &[&'static str],
) -> BTreeMap<&'static str, GoJson<'a>> {
    let mut known = BTreeMap::new();
    for (key, value) in map.into_iter().flatten().filter(|(_, v)| !v.is_null()) {
        let Some(field) = fields.iter().find(|field| field.eq_ignore_ascii_case(key)) else {
            continue;
        };
        // If a client sends both, the exact name wins.
        if key == field || !known.contains_key(field) {
            known.insert(*field, GoJson(value));
        }
    }
    known
}

fn entry<'a>((key, value): (&'a String, &'a Value)) -> (&'a str, GoJson<'a>) {
    (key, GoJson(value))
}

impl<'de> Deserializer<'de> for GoJson<'de> {
    type Error = Error;

    fn deserialize_struct<V: Visitor<'de>>(
        self,
        name: &'static str,
        fields: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value, Error> {
        let map = match self.0 {
            Value::Object(map) => Some(map),
            Value::Null => None,
            // `serde_json` would take a list for the fields in order.
            Value::Array(_) => return Err(Error::invalid_type(Unexpected::Seq, &visitor)),
            other => return other.deserialize_struct(name, fields, visitor),
        };
        let entries = known_fields(map, fields).into_iter();
        visitor.visit_map(MapDeserializer::new(entries))
    }

    fn deserialize_any<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        match self.0 {
            Value::Object(map) => {
                let entries = map.iter().map(entry);
                visitor.visit_map(MapDeserializer::new(entries))
            }
            Value::Array(items) => {
                visitor.visit_seq(SeqDeserializer::new(items.iter().map(GoJson)))
            }
            plain => plain.deserialize_any(visitor),
        }
    }

    /// In a list or a map, `null` is an empty string.
    fn deserialize_string<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        match self.0 {
            Value::Null => visitor.visit_str(""),
            _ => self.deserialize_any(visitor),
        }
    }

    fn deserialize_option<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        match self.0 {
            Value::Null => visitor.visit_none(),
            _ => visitor.visit_some(self),
        }
    }

    fn deserialize_newtype_struct<V: Visitor<'de>>(
        self,
        _: &'static str,
        visitor: V,
    ) -> Result<V::Value, Error> {
        visitor.visit_newtype_struct(self)
    }

    fn deserialize_enum<V: Visitor<'de>>(
        self,
        name: &'static str,
        variants: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value, Error> {
        self.0.deserialize_enum(name, variants, visitor)
    }

    serde::forward_to_deserialize_any! {
        bool i8 i16 i32 i64 i128 u8 u16 u32 u64 u128 f32 f64 char str bytes byte_buf unit unit_struct seq tuple
        tuple_struct map identifier ignored_any
    }
}

impl<'de> IntoDeserializer<'de, Error> for GoJson<'de> {
    type Deserializer = Self;

    fn into_deserializer(self) -> Self {
        self
    }
}

/// Embeds a struct in another like Go does: in JSON, its fields are fields of the outer struct.
///
/// The outer struct must derive with `#[serde(remote = "Self")]`, and mark the field `#[serde(flatten, skip_deserializing)]`. A plain
/// `flatten` would hide the names of the fields from [`GoJson`], which needs them to ignore case.
macro_rules! embeds {
    ($outer:ty: $inner:ident) => {
        impl serde::Serialize for $outer {
            fn serialize<S: serde::Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
                <$outer>::serialize(self, serializer)
            }
        }

        impl<'de> serde::Deserialize<'de> for $outer {
            fn deserialize<D: serde::Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
                let value = serde_json::Value::deserialize(deserializer)?;
                let value = $crate::request::GoJson(&value);
                let read = || {
                    let mut whole = <$outer>::deserialize(value)?;
                    whole.$inner = serde::Deserialize::deserialize(value)?;
                    Ok(whole)
                };
                read().map_err(|error: serde_json::Error| serde::de::Error::custom(error))
            }
        }
    };
}
pub(crate) use embeds;

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::{from_json, from_reply};
    use crate::container::CreateRequest;
    use crate::swarm::{Node, ServiceSpec};
    use crate::system::Info;

    fn read<T: serde::de::DeserializeOwned>(value: serde_json::Value) -> T {
        from_json(value.to_string().as_bytes()).unwrap()
    }

    #[test]
    fn field_names_match_in_any_case() {
        let spec: ServiceSpec = read(json!({
            "name": "web",
            "taskTemplate": {"CONTAINERSPEC": {"image": "busybox"}},
            "Mode": {"replicated": {"replicas": 3}},
            "networks": [{"target": "net"}],
        }));
        assert_eq!(spec.annotations.name, "web");
        let container = spec.task_template.container_spec.unwrap();
        assert_eq!(container.image, "busybox");
        assert_eq!(spec.mode.replicated.unwrap().replicas, Some(3));
        assert_eq!(spec.networks.unwrap()[0].target, "net");
    }

    #[test]
    fn map_keys_keep_their_case() {
        let create: CreateRequest = read(json!({
            "labels": {"Name": "a", "name": "b"},
            "hostconfig": {"memory": 7, "portbindings": {"80/tcp": [{"hostport": "8080"}]}},
            "NetworkingConfig": {"endpointsconfig": {"IPAMConfig": {"ipamconfig": {"ipv4address": "10.0.0.9"}}}},
        }));
        let labels = create.config.labels.unwrap();
        assert_eq!(
            (labels["Name"].as_str(), labels["name"].as_str()),
            ("a", "b")
        );
        let host = create.host_config.unwrap();
        assert_eq!(host.resources.memory, 7);
        let ports = host.port_bindings.unwrap().get("80/tcp").unwrap();
        assert_eq!(ports.unwrap()[0].host_port, "8080");
        let endpoints = create.networking_config.unwrap().endpoints_config.unwrap();
        let ipam = endpoints["IPAMConfig"].ipam_config.as_ref().unwrap();
        assert_eq!(ipam.ipv4_address, "10.0.0.9");
    }

    #[test]
    fn null_counts_as_missing_and_the_exact_name_wins() {
        let create: CreateRequest = read(json!({
            "Image": "exact", "image": "other", "IMAGE": "third", "Tty": null, "HostConfig": {"LogConfig": null, "Mounts": null},
            "Labels": {"a": null}, "Env": [null],
        }));
        assert_eq!(create.config.labels.unwrap()["a"], "");
        assert_eq!(create.config.env.unwrap(), [""]);
        assert_eq!(create.config.image, "exact");
        assert_eq!(create.host_config, Some(Default::default()));
    }

    #[test]
    fn replies_may_have_nulls_and_unknown_values() {
        let info = json!({"RegistryConfig": null, "NFd": -1, "NewField": 1});
        assert_eq!(from_reply::<Info>(&info).unwrap(), Info::default());
        assert!(from_reply::<Vec<Node>>(&json!(null)).unwrap().is_empty());
        let node = json!({"Spec": null, "Status": {"State": "new"}});
        assert_eq!(from_reply::<Node>(&node).unwrap().status.state, "new");
    }

    #[test]
    fn errors_have_docker_texts() {
        for (text, expected) in [
            (
                r#"{"HostConfig": {"Memory": "much"}}"#,
                "invalid JSON: invalid type: string \"much\", expected i64",
            ),
            (
                "{invalid",
                "invalid JSON: invalid character 'i' looking for beginning of object key string",
            ),
            (
                "{\n\"Image\": x}",
                "invalid JSON: invalid character 'x' looking for beginning of value",
            ),
            (
                r#"{"Image" 1}"#,
                "invalid JSON: invalid character '1' after object key",
            ),
            (
                r#"{"Image": "a" "b"}"#,
                "invalid JSON: invalid character '\"' after object key:value pair",
            ),
            (
                r#"{"Cmd": ["a" 1]}"#,
                "invalid JSON: invalid character '1' after array element",
            ),
            (r#"{"Image": "#, "invalid JSON: unexpected EOF"),
            (
                r#"{"HostConfig": [1]}"#,
                "invalid JSON: invalid type: sequence, expected struct HostConfig",
            ),
            (
                r#"{"Cmd": {"a": 1}}"#,
                "invalid JSON: expected a string or a list of strings",
            ),
            ("{} more", "unexpected content after JSON"),
        ] {
            let error = from_json::<CreateRequest>(text.as_bytes()).unwrap_err();
            assert_eq!(error.to_string(), expected, "{text}");
        }
    }
}
