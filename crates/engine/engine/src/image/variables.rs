//! Replaces the variables in Dockerfile instructions.

use std::borrow::Cow;
use std::collections::BTreeMap;

use engine_types::{Error, Result};

/// Limit for the bytes that are read and written to replace variables. Each `ARG` or `ENV` can double a text.
pub const EXPANSION_LIMIT: usize = 16 << 20;

pub(crate) type Variables = BTreeMap<String, String>;

/// Replaces `$name`, `${name}`, `${name:-default}` and `${name:+other}`. Takes its cost from `room`.
pub fn expand(text: &str, variables: &Variables, room: &mut usize) -> Result<String> {
    let mut expanded = String::new();
    let mut rest = text.trim_matches(['"', '\'']);
    while let Some((before, after)) = rest.split_once('$') {
        expanded.push_str(before);
        let (value, remaining) = value(after, variables, room)?;
        expanded.push_str(&value);
        rest = remaining;
    }
    expanded.push_str(rest);
    Ok(expanded)
}

/// Reads what follows a `$`. Returns its value, and the rest of the text.
pub(crate) fn value<'a, 'v>(
    text: &'a str,
    variables: &'v Variables,
    room: &mut usize,
) -> Result<(Cow<'v, str>, &'a str)> {
    let is_name = |c: char| c.is_ascii_alphanumeric() || c == '_';
    let (inside, rest) = match text.strip_prefix('{').and_then(|s| s.split_once('}')) {
        Some(parts) => parts,
        None => text.split_at(text.find(|c| !is_name(c)).unwrap_or(text.len())),
    };
    let (name, modifier) = inside.split_at(inside.find(':').unwrap_or(inside.len()));
    let value = variables.get(name).filter(|value| !value.is_empty());
    let value = match (modifier.get(..2), value) {
        _ if name.is_empty() => Cow::Borrowed("$"),
        (Some(":-"), None) | (Some(":+"), Some(_)) => {
            Cow::Owned(expand(&modifier[2..], variables, room)?)
        }
        (Some(":+"), None) => Cow::Borrowed(""),
        (_, value) => Cow::Borrowed(value.map_or("", String::as_str)),
    };
    let too_large = || Error::invalid("the variables in the instructions grow too large");
    *room = room
        .checked_sub(text.len() + value.len())
        .ok_or_else(too_large)?;
    Ok((value, rest))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn variables_are_replaced() {
        let variables = BTreeMap::from([("A".to_owned(), "x".to_owned())]);
        for (text, expected) in [
            ("$A-1", "x-1"),
            ("${A}y", "xy"),
            ("${B:-z$A}", "zx"),
            ("${A:+q}${B:+q}", "q"),
            ("\"$B\"", ""),
            ("5$", "5$"),
            ("${A", "${A"),
        ] {
            assert_eq!(
                expand(text, &variables, &mut 100).unwrap(),
                expected,
                "{text}"
            );
        }
    }
}
