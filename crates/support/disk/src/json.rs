//! JSON records that several versions of Pontoon read and write: in files, databases and external
//! stores.
//!
//! A record is an object with the number of its format in the field `pontoon_format`; without that
//! field it has format 1. A new field needs no new number, because a writer keeps the fields that
//! it does not know. A change that an older version would misread does: that version then refuses
//! the record.

use std::io::{self, ErrorKind};
use std::path::Path;

use serde::de::{DeserializeOwned, Error as _};
use serde::{Deserialize, Serialize};
use serde_json::{Error, Value};

use crate::files::{Survives, replace_file};

/// A struct that is stored as a JSON object.
pub trait Record: Serialize + DeserializeOwned {
    /// The format that this version writes, and the newest one that it reads.
    const FORMAT: u32;
}

#[derive(Serialize)]
struct Numbered<'a, T> {
    pontoon_format: u32,
    #[serde(flatten)]
    record: &'a T,
}

#[derive(Deserialize)]
struct Number {
    pontoon_format: Option<u32>,
}

/// Decodes a record, unless its format is newer than this version's.
pub fn decode<T: Record>(bytes: &[u8]) -> Result<T, Error> {
    check_format::<T>(bytes)?;
    serde_json::from_slice(bytes)
}

fn check_format<T: Record>(bytes: &[u8]) -> Result<(), Error> {
    let number = serde_json::from_slice::<Number>(bytes).ok();
    match number.and_then(|number| number.pontoon_format) {
        Some(found) if found > T::FORMAT => Err(Error::custom(format!(
            "it has format {found}, but this version of Pontoon reads formats up to {}: \
             upgrade to the version that wrote it",
            T::FORMAT
        ))),
        _ => Ok(()),
    }
}

/// Encodes a record that replaces the `stored` one, and keeps that one's unknown fields.
pub fn encode<T: Record>(record: &T, stored: Option<&[u8]>) -> Result<Vec<u8>, Error> {
    let new = serde_json::to_vec(&Numbered {
        pontoon_format: T::FORMAT,
        record,
    })?;
    let Some(stored) = stored else {
        return Ok(new);
    };
    check_format::<T>(stored)?;
    Ok(keep_unknown::<T>(new, stored))
}

/// Reads a file with one record. `None` if there is no such file.
pub fn load<T: Record>(path: &Path) -> io::Result<Option<T>> {
    Ok(read(path)?.map(|bytes| decode(&bytes)).transpose()?)
}

/// Replaces a file with one record. Only root can read it.
pub fn save<T: Record>(path: &Path, record: &T, survives: Survives) -> io::Result<()> {
    let bytes = encode(record, read(path)?.as_deref())?;
    replace_file(path, &bytes, 0o600, survives)
}

fn read(path: &Path) -> io::Result<Option<Vec<u8>>> {
    match std::fs::read(path) {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
        read => read.map(Some),
    }
}

/// Adds to `new` the fields of `stored` that `T` does not have, at any depth. Both are JSON of a
/// struct or a tuple.
pub fn keep_unknown<T: Serialize + DeserializeOwned>(new: Vec<u8>, stored: &[u8]) -> Vec<u8> {
    let known_part =
        |bytes: &[u8]| serde_json::to_value(serde_json::from_slice::<T>(bytes).ok()?).ok();
    let merge = || {
        let known = known_part(stored)?;
        let mut stored: Value = serde_json::from_slice(stored).ok()?;
        stored
            .as_object_mut()
            .map(|fields| fields.remove("pontoon_format"));
        if stored == known {
            return None;
        }
        let mut merged: Value = serde_json::from_slice(&new).ok()?;
        if let Value::Array(parts) = &mut merged {
            for (place, part) in parts.iter_mut().enumerate() {
                copy_unknown(&stored[place], &known[place], part);
            }
        } else {
            copy_unknown(&stored, &known, &mut merged);
        }
        let merged = serde_json::to_vec(&merged).ok()?;
        // The former name of a renamed field looks unknown, too, but would change the meaning.
        (known_part(&merged)? == known_part(&new)?).then_some(merged)
    };
    merge().unwrap_or(new)
}

/// Copies what `stored` has beyond `known` to the same places in `new`, where those still exist.
/// The JSON parser limits the depth to 128.
fn copy_unknown(stored: &Value, known: &Value, new: &mut Value) {
    match (stored, known, new) {
        (Value::Object(stored), Value::Object(known), Value::Object(new)) => {
            for (name, value) in stored {
                match (known.get(name), new.get_mut(name)) {
                    (Some(known), Some(new)) => copy_unknown(value, known, new),
                    (None, None) => drop(new.insert(name.clone(), value.clone())),
                    _ => {}
                }
            }
        }
        (Value::Array(stored), Value::Array(known), Value::Array(new)) => {
            // Positions shift, so an element is found again by its id, or else by its known part.
            let identity = |element: &Value| element.get("id").unwrap_or(element).clone();
            for (stored, known) in stored.iter().zip(known).filter(|(a, b)| a != b) {
                let wanted = identity(known);
                if let Some(new) = new.iter_mut().find(|new| identity(new) == wanted) {
                    copy_unknown(stored, known, new);
                }
            }
        }
        _ => {}
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use serde_json::json;

    use super::*;

    #[derive(Debug, Default, PartialEq, Serialize, Deserialize)]
    #[serde(default)]
    struct Zoo {
        #[serde(alias = "title")]
        name: String,
        #[serde(skip_serializing_if = "Option::is_none")]
        keeper: Option<String>,
        cages: BTreeMap<String, Animal>,
        free: Vec<Animal>,
    }

    #[derive(Debug, PartialEq, Serialize, Deserialize)]
    struct Animal {
        legs: u8,
    }

    impl Record for Zoo {
        const FORMAT: u32 = 2;
    }

    fn rewritten(stored: Value, change: impl Fn(&mut Zoo)) -> Value {
        let stored = stored.to_string().into_bytes();
        let mut zoo = decode(&stored).unwrap();
        change(&mut zoo);
        serde_json::from_slice(&encode(&zoo, Some(&stored)).unwrap()).unwrap()
    }

    #[test]
    fn unknown_fields_stay_with_their_objects() {
        let stored = json!({
            "name": "old", "keeper": "gone", "opened": 1844,
            "cages": {"cat": {"legs": 4, "tail": true}, "emu": {"legs": 2, "wings": 2}},
            "free": [{"legs": 6, "stings": true}, {"legs": 8, "web": {"round": true}}],
        });
        let new = rewritten(stored, |zoo| {
            (zoo.name, zoo.keeper) = ("new".into(), None);
            zoo.cages.remove("emu");
            zoo.cages.insert("cat".into(), Animal { legs: 3 });
            zoo.free.remove(0);
        });
        let expected = json!({
            "pontoon_format": 2, "name": "new", "opened": 1844,
            "cages": {"cat": {"legs": 3, "tail": true}},
            "free": [{"legs": 8, "web": {"round": true}}],
        });
        assert_eq!(new, expected);
    }

    #[test]
    fn former_name_of_a_field_is_not_kept() {
        let new = rewritten(json!({"title": "old"}), |zoo| zoo.name = "new".into());
        assert_eq!((&new["name"], new.get("title")), (&json!("new"), None));
    }

    #[test]
    fn newer_format_is_neither_read_nor_replaced() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("zoo.json");
        assert_eq!(load::<Zoo>(&path).unwrap(), None);
        let newer = r#"{"pontoon_format":3,"name":["another","type"]}"#;
        std::fs::write(&path, newer).unwrap();
        let error = load::<Zoo>(&path).unwrap_err().to_string();
        assert!(error.contains("format 3"), "{error}");
        assert!(save(&path, &Zoo::default(), Survives::Crash).is_err());
        assert_eq!(std::fs::read_to_string(&path).unwrap(), newer);
    }
}
