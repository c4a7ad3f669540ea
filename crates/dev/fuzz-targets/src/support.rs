//! Parsers that several crates share.

use std::collections::BTreeMap;

use go_template::{Dialect, Value};

/// A host with an optional port.
pub fn host_port(data: &[u8]) {
    let text = String::from_utf8_lossy(data);
    let Ok((host, port)) = host_port::split_typed(&text) else {
        assert!(host_port::split(&text).is_err());
        return;
    };
    let port = port.unwrap_or(1);
    let joined = host_port::join(host, port);
    assert_eq!(host_port::split(&joined), Ok((host, port)));
}

/// The template of a log tag, which has the most functions.
pub fn template(data: &[u8]) {
    let source = String::from_utf8_lossy(data);
    let labels = BTreeMap::from([("a".to_owned(), "é".to_owned())]);
    let data = Value::fields([
        ("Name", "web".into()),
        ("Args", Value::list(["a", "b"])),
        ("Labels", Value::map(&labels)),
    ]);
    match go_template::expand(&source, Dialect::LogTag, &data) {
        Ok(text) if !source.contains("{{") => assert_eq!(text, source),
        Ok(text) => assert!(text.len() <= 4 << 20),
        // The parser knows the variables that are in scope.
        Err(error) => assert_ne!(error, "template: log-tag: undefined variable"),
    }
}
