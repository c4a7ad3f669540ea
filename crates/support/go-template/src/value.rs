//! The values that templates work with.

use std::collections::BTreeMap;
use std::sync::Arc;

use crate::error::Result;

/// A value of one of the Go types that Docker gives to templates. Cloning it is cheap.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Value {
    /// The entry of a key that a map lacks, or the data of a template that was called without any.
    Missing,
    Bool(bool),
    Int(i64),
    Text(Arc<str>),
    List(Arc<[Arc<str>]>),
    Map(Arc<BTreeMap<Arc<str>, Arc<str>>>),
    Struct(Arc<[(&'static str, Value)]>),
    /// A value of another type. It can only be printed, and only if it has the text that Go prints.
    Opaque(Option<Arc<str>>),
}

impl Value {
    /// Creates a struct. The fields are in Go's order.
    pub fn fields<const N: usize>(fields: [(&'static str, Self); N]) -> Self {
        Self::Struct(fields.into())
    }

    pub fn list<T: AsRef<str>>(items: impl IntoIterator<Item = T>) -> Self {
        Self::List(items.into_iter().map(|item| item.as_ref().into()).collect())
    }

    pub fn map<'a>(entries: impl IntoIterator<Item = (&'a String, &'a String)>) -> Self {
        let entries = entries
            .into_iter()
            .map(|(key, value)| (key.as_str().into(), value.as_str().into()));
        Self::Map(Arc::new(entries.collect()))
    }

    pub(crate) fn is_true(&self) -> Result<bool> {
        Ok(match self {
            Self::Missing => false,
            Self::Bool(value) => *value,
            Self::Int(number) => *number != 0,
            Self::Text(text) => !text.is_empty(),
            Self::List(items) => !items.is_empty(),
            Self::Map(entries) => !entries.is_empty(),
            Self::Struct(_) => true,
            Self::Opaque(_) => return Err("this field is not supported as a condition".into()),
        })
    }

    /// The name of the type, for errors. These never show a value, which may be a secret.
    pub(crate) fn kind(&self) -> &'static str {
        match self {
            Self::Missing => "nil",
            Self::Bool(_) => "bool",
            Self::Int(_) => "int",
            Self::Text(_) => "string",
            Self::List(_) => "[]string",
            Self::Map(_) => "map[string]string",
            Self::Struct(_) => "struct",
            Self::Opaque(_) => "unsupported",
        }
    }
}

impl From<&str> for Value {
    fn from(text: &str) -> Self {
        Self::Text(text.into())
    }
}

impl From<String> for Value {
    fn from(text: String) -> Self {
        Self::Text(text.into())
    }
}

/// The error for arguments that a function does not take.
pub(crate) fn wrong_arguments(arguments: &[Value]) -> String {
    let kinds = Vec::from_iter(arguments.iter().take(8).map(Value::kind));
    format!("wrong or unsupported arguments ({})", kinds.join(", "))
}
