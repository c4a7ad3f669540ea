//! The functions that Docker adds: SwarmKit's for services, and the daemon's for log tags.

use std::collections::BTreeMap;

use serde_json::json;

use crate::builtins::position;
use crate::dialect::Dialect;
use crate::error::Result;
use crate::limits::{MAX_WORK, STEP};
use crate::output::written;
use crate::value::Value::{self, Bool, Int, List, Map, Text};
use crate::value::wrong_arguments;

pub(crate) fn call(dialect: Dialect<'_>, name: &str, arguments: &[Value]) -> Result<Value> {
    match (dialect, name, arguments) {
        (Dialect::LogTag, ..) => call_for_log_tag(name, arguments),
        (_, "join", [Text(separator), items @ ..]) => {
            let joined = written(|output| {
                output.join(items, separator, |output, item| match item {
                    Text(text) => output.push(text),
                    _ => Err(wrong_arguments(arguments)),
                })
            });
            Ok(joined?.into())
        }
        (Dialect::Payload(lookup), _, [Text(argument)]) => Ok(lookup(name, argument)?.into()),
        _ => Err(wrong_arguments(arguments)),
    }
}

fn call_for_log_tag(name: &str, arguments: &[Value]) -> Result<Value> {
    Ok(match (name, arguments) {
        ("join", [List(items), Text(separator)]) => {
            written(|output| output.join(items.iter(), separator, |out, item| out.push(item)))?
                .into()
        }
        ("json", [value]) => to_json(value)?.into(),
        ("lower", [Text(text)]) => change_case(text, char::to_lowercase)?.into(),
        ("upper", [Text(text)]) => change_case(text, char::to_uppercase)?.into(),
        ("title", [Text(text)]) => title(text)?.into(),
        ("pad", [Text(text), before, after]) => {
            pad(text, position(before)?, position(after)?)?.into()
        }
        ("split", [Text(text), Text(separator)]) => split(text, separator)?,
        ("truncate", [Text(text), length]) => {
            let kept = text.get(..position(length)?.min(text.len()));
            kept.ok_or("the length ends within a character")?.into()
        }
        _ => return Err(wrong_arguments(arguments)),
    })
}

fn to_json(value: &Value) -> Result<String> {
    let json = match value {
        Bool(value) => json!(value),
        Int(number) => json!(number),
        Text(text) => json!(**text),
        List(items) => json!(Vec::from_iter(items.iter().map(|item| &**item))),
        Map(entries) => {
            let entries = entries.iter().map(|(key, value)| (&**key, &**value));
            json!(BTreeMap::from_iter(entries))
        }
        other => return Err(format!("type {} is not supported", other.kind())),
    };
    let text = json.to_string();
    let text = text.replace('\u{2028}', "\\u2028");
    written(|output| output.push(&text.replace('\u{2029}', "\\u2029")))
}

/// Go maps each character to one other. Rust has no such table for those that Unicode maps to several, such as `ß`.
fn change_case<I>(text: &str, change: fn(char) -> I) -> Result<String>
where
    I: Iterator<Item = char>,
{
    let changed = String::from_iter(text.chars().flat_map(change));
    if changed.chars().count() != text.chars().count() {
        return Err("characters whose other case has several letters are not supported".into());
    }
    Ok(changed)
}

fn title(text: &str) -> Result<String> {
    if !text.is_ascii() {
        return Err("characters beyond ASCII are not supported".into());
    }
    let mut titled = String::new();
    let mut is_in_word = false;
    for c in text.chars() {
        titled.push(if is_in_word {
            c
        } else {
            c.to_ascii_uppercase()
        });
        is_in_word = c.is_ascii_alphanumeric() || c == '_';
    }
    Ok(titled)
}

fn pad(text: &str, before: usize, after: usize) -> Result<String> {
    if text.is_empty() {
        return Ok(String::new());
    }
    written(|output| {
        output.pad(' ', before)?;
        output.push(text)?;
        output.pad(' ', after)
    })
}

fn split(text: &str, separator: &str) -> Result<Value> {
    // A list takes many times the memory of its text, so count before making it.
    if text.matches(separator).count() > MAX_WORK / STEP {
        return Err("too many parts".into());
    }
    if separator.is_empty() {
        return Ok(Value::list(text.matches(|_: char| true)));
    }
    Ok(Value::list(text.split(separator)))
}
