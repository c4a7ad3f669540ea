//! The limits of the lists and texts in a request. They go by the names of fields, so that a new field has a limit too.

use serde_json::Value;

use crate::{Error, Result};

/// The entries of a list or map. One entry may cost a mount, a link or a lookup.
pub const MAX_ENTRIES: usize = 4096;
/// The bytes of a text. The runtime quotes it in its error, and hangs if that fills a pipe.
pub const MAX_TEXT: usize = 16 << 10;
/// The bytes of the `LONG_TEXTS`. The longest is a config of 1,000 KiB, in base64.
pub const MAX_LONG_TEXT: usize = 2 << 20;
/// The bytes of a key, which may be a path, and of the texts in `NAMES`.
pub const MAX_NAME: usize = 4096;

/// The lists and maps that have another limit than [`MAX_ENTRIES`].
const OWN_LIMITS: [(&str, usize); 10] = [
    ("Args", 65_536),
    ("Cmd", 65_536),
    ("Command", 65_536),
    ("Entrypoint", 65_536),
    // Clients send each port of a range as an entry.
    ("ExposedPorts", 65_536),
    ("PortBindings", 65_536),
    ("Ports", 65_536),
    // runc's time grows with their square.
    ("Env", 16_384),
    // Each is created and synced, as those of an image are.
    ("Volumes", 1000),
    // Each of a network's subnets is compared with all others.
    ("Config", 256),
];
/// These may hold scripts, files or keys. The others that do are the [`FREE_MAPS`].
const LONG_TEXTS: [&str; 13] = [
    "Args",
    "CACert",
    "Cmd",
    "Command",
    "Data",
    "Entrypoint",
    "Env",
    "OnBuild",
    "Profile",
    "SecurityOpt",
    "SigningCACert",
    "Test",
    WHOLE,
];
/// The name of what is in no field, such as the settings of a plugin.
const WHOLE: &str = "the request";
/// These go into `hosts`, `resolv.conf`, DNS, listings and the runtime's errors, so they have no control characters.
const NAMES: [&str; 14] = [
    "Aliases",
    "DNSNames",
    "DnsOptions",
    "DnsSearch",
    "Domainname",
    "ExtraHosts",
    "Hostname",
    "Hosts",
    "Image",
    "Links",
    "Name",
    "Search",
    "User",
    "WorkingDir",
];
/// The keys of these maps are the user's, and no fields.
const FREE_MAPS: [&str; 4] = ["Annotations", "DriverOpts", "Labels", "Options"];

fn is_one_of(fields: &[&str], field: &str) -> bool {
    fields.iter().any(|known| known.eq_ignore_ascii_case(field))
}

pub fn max_entries(field: &str) -> usize {
    let mut limits = OWN_LIMITS.into_iter();
    let own = limits.find(|(known, _)| known.eq_ignore_ascii_case(field));
    own.map_or(MAX_ENTRIES, |(_, limit)| limit)
}

pub fn max_length(field: &str) -> usize {
    if is_one_of(&NAMES, field) {
        MAX_NAME
    } else if is_one_of(&LONG_TEXTS, field) || is_one_of(&FREE_MAPS, field) {
        MAX_LONG_TEXT
    } else {
        MAX_TEXT
    }
}

pub(crate) fn check(request: &Value) -> Result<()> {
    check_field(WHOLE, request)
}

/// The parser has limited the depth of `value`.
fn check_field(field: &str, value: &Value) -> Result<()> {
    match value {
        Value::String(text) => check_text(field, text),
        Value::Array(items) => {
            check_count(field, items.len())?;
            items.iter().try_for_each(|item| check_field(field, item))
        }
        Value::Object(map) => {
            check_count(field, map.len())?;
            let has_fields = !is_one_of(&FREE_MAPS, field);
            for (key, value) in map {
                if key.len() > MAX_NAME {
                    return Err(too_large(field, key.len(), "bytes in a key", MAX_NAME));
                }
                check_field(if has_fields { key } else { field }, value)?;
            }
            Ok(())
        }
        _ => Ok(()),
    }
}

fn check_count(field: &str, count: usize) -> Result<()> {
    let limit = max_entries(field);
    if count > limit {
        return Err(too_large(field, count, "entries", limit));
    }
    Ok(())
}

fn check_text(field: &str, text: &str) -> Result<()> {
    let limit = max_length(field);
    if text.len() > limit {
        return Err(too_large(field, text.len(), "bytes in a text", limit));
    }
    // A service's `Hosts` are lines of that file, which may have tabs.
    let is_special = |c: char| c.is_control() && c != '\t';
    if is_one_of(&NAMES, field) && text.contains(is_special) {
        return Err(Error::invalid(format!(
            "invalid {field} {text:?}: it has a control character"
        )));
    }
    Ok(())
}

fn too_large(field: &str, found: usize, unit: &str, limit: usize) -> Error {
    let field = field.escape_debug();
    Error::invalid(format!("{field} has {found} {unit}: the limit is {limit}"))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn refusal(request: Value) -> String {
        check(&request).map_or_else(|error| error.message, |()| String::new())
    }

    #[test]
    fn the_refusal_names_the_field_and_its_limit() {
        let binds = |count| json!({"hostconfig": {"binds": vec!["/a:/b"; count]}});
        assert_eq!(refusal(binds(4096)), "");
        assert_eq!(
            refusal(binds(4097)),
            "binds has 4097 entries: the limit is 4096"
        );
        assert_eq!(refusal(json!({"cmd": vec!["a"; 60_000]})), "");
        assert_eq!(
            refusal(json!({"Aliases": ["a".repeat(4097)]})),
            "Aliases has 4097 bytes in a text: the limit is 4096"
        );
        assert_eq!(
            refusal(json!({"Labels": {"a".repeat(4097): ""}})),
            "Labels has 4097 bytes in a key: the limit is 4096"
        );
    }

    #[test]
    fn names_have_no_control_characters_but_other_texts_may() {
        assert_eq!(
            refusal(json!({"HostConfig": {"DnsSearch": ["a\nnameserver 192.0.2.1"]}})),
            r#"invalid DnsSearch "a\nnameserver 192.0.2.1": it has a control character"#
        );
        let free = json!({"Cmd": ["a\nb"], "Labels": {"name": "a\nb"}, "Hosts": ["::1\ta"]});
        assert_eq!(refusal(free), "");
    }
}
