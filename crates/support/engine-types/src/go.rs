//! Go's JSON conventions, where they differ from serde's.

use std::collections::BTreeMap;

use serde::{Deserialize, Deserializer, Serialize, Serializer};

/// A time as RFC 3339 text with nanoseconds. Empty means Go's zero time, `0001-01-01T00:00:00Z`.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Time(pub String);

const ZERO_TIME: &str = "0001-01-01T00:00:00Z";

impl Time {
    pub fn now() -> Self {
        Self(format!("{:.9}", jiff::Timestamp::now()))
    }
    pub fn from_unix(seconds: i64, nanos: i32) -> Self {
        match jiff::Timestamp::new(seconds, nanos) {
            Ok(t) => Self(t.to_string()),
            Err(_) => Self::default(),
        }
    }
    pub fn as_str(&self) -> &str {
        if self.0.is_empty() {
            ZERO_TIME
        } else {
            &self.0
        }
    }
    /// Returns the start of 1970 for a text that is no time.
    pub fn timestamp(&self) -> jiff::Timestamp {
        self.as_str().parse().unwrap_or_default()
    }
    pub fn is_zero(&self) -> bool {
        self.0.is_empty() || self.0 == ZERO_TIME
    }
}

impl Serialize for Time {
    fn serialize<S: Serializer>(&self, s: S) -> Result<S::Ok, S::Error> {
        s.serialize_str(self.as_str())
    }
}

impl<'de> Deserialize<'de> for Time {
    fn deserialize<D: Deserializer<'de>>(d: D) -> Result<Self, D::Error> {
        let text = Option::<String>::deserialize(d)?.unwrap_or_default();
        Ok(Self(if text == ZERO_TIME {
            String::new()
        } else {
            text
        }))
    }
}

/// Bytes, written as base64 text.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Base64(pub Vec<u8>);

impl Serialize for Base64 {
    fn serialize<S: Serializer>(&self, s: S) -> Result<S::Ok, S::Error> {
        use base64::Engine as _;
        s.serialize_str(&base64::engine::general_purpose::STANDARD.encode(&self.0))
    }
}

impl<'de> Deserialize<'de> for Base64 {
    fn deserialize<D: Deserializer<'de>>(d: D) -> Result<Self, D::Error> {
        use base64::Engine as _;
        let text = String::deserialize(d)?;
        base64::engine::general_purpose::STANDARD
            .decode(text)
            .map(Self)
            .map_err(serde::de::Error::custom)
    }
}

/// Go's `struct{}`: `{}`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Empty {}

/// Reads `null` as the zero value.
pub fn null_default<'de, D: Deserializer<'de>, T: Default + Deserialize<'de>>(
    d: D,
) -> Result<T, D::Error> {
    Ok(Option::<T>::deserialize(d)?.unwrap_or_default())
}

/// Reads a map in which `null` stands for a zero value (a nil pointer in Go).
pub fn null_values<'de, D: Deserializer<'de>, T: Default + Deserialize<'de>>(
    d: D,
) -> Result<Option<BTreeMap<String, T>>, D::Error> {
    let map = Option::<BTreeMap<String, Option<T>>>::deserialize(d)?;
    Ok(map.map(|map| {
        map.into_iter()
            .map(|(key, value)| (key, value.unwrap_or_default()))
            .collect()
    }))
}

/// A list of words, such as a command line. Unset is `null`.
pub type StrSlice = Option<Vec<String>>;

/// Reads a list of words. A string is a list of one word.
pub fn str_slice<'de, D: Deserializer<'de>>(d: D) -> Result<StrSlice, D::Error> {
    #[derive(Deserialize)]
    #[serde(untagged, expecting = "expected a string or a list of strings")]
    enum Words {
        One(String),
        Many(Vec<String>),
    }
    Ok(Option::<Words>::deserialize(d)?.map(|words| match words {
        Words::One(word) => vec![word],
        Words::Many(words) => words,
    }))
}

/// Writes height and width of a terminal. Both are 0 when unknown: the type in Go, `[2]uint`, cannot be `null`.
pub fn console_size<S: Serializer>(size: &Option<Vec<u64>>, s: S) -> Result<S::Ok, S::Error> {
    match size {
        Some(size) => size.serialize(s),
        None => [0, 0].serialize(s),
    }
}

/// Writes whole numbers without a decimal point.
pub fn float<S: Serializer>(value: &f32, s: S) -> Result<S::Ok, S::Error> {
    if value.fract() == 0.0 && value.abs() < 1e9 {
        s.serialize_i64(*value as i64)
    } else {
        s.serialize_f32(*value)
    }
}

/// `omitempty` for slices and maps: omits `null` and empty ones.
pub fn no_items<C>(items: &Option<C>) -> bool
where
    for<'a> &'a C: IntoIterator,
{
    items
        .as_ref()
        .is_none_or(|items| items.into_iter().next().is_none())
}

/// `omitempty` for all other types.
pub fn is_empty<T: OmitEmpty>(value: &T) -> bool {
    value.omit()
}

/// Tells whether Go's encoder takes a value for empty: false, 0, "" and nil.
pub trait OmitEmpty {
    fn omit(&self) -> bool;
}

macro_rules! omit_when_default {
    ($($t:ty),*) => { $(impl OmitEmpty for $t { fn omit(&self) -> bool { *self == <$t>::default() } })* };
}
omit_when_default!(bool, i32, i64, u16, u32, u64, f32, String);

impl OmitEmpty for Time {
    /// Go never omits a `time.Time`, because it is a struct.
    fn omit(&self) -> bool {
        false
    }
}

impl<T> OmitEmpty for Option<T> {
    fn omit(&self) -> bool {
        self.is_none()
    }
}
