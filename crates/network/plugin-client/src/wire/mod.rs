//! The JSON messages between an engine and its plugins.

pub mod ipam;
pub mod network;

use engine_types::GoJson;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use serde_json::Value;

/// The content type with our protocol version. Peers with version 1.0 or 1.1 accept it, too.
pub const MIME: &str = "application/vnd.docker.plugins.v1.2+json";

/// Longer error messages of plugins are truncated.
const MAX_TEXT: usize = 1024;

/// Why an answer with status 200 has no result.
#[derive(Debug, PartialEq)]
pub enum AnswerError {
    /// The plugin reported an error.
    Refused(String),
    Invalid(String),
}

/// An error in an answer. Network drivers call the field `Err`, IPAM drivers `Error`.
#[derive(Default, Deserialize)]
#[serde(default)]
struct Refusal {
    #[serde(rename = "Err", deserialize_with = "engine_types::null_default")]
    err: String,
    #[serde(rename = "Error", deserialize_with = "engine_types::null_default")]
    error: String,
}

/// Parses the body of an answer with status 200. Like Go's decoder, it ignores what follows the JSON value, and takes `null` for
/// an empty answer.
pub fn parse_answer<T: DeserializeOwned>(body: &[u8]) -> Result<T, AnswerError> {
    let invalid = |e: serde_json::Error| AnswerError::Invalid(e.to_string());
    let is_null = body.trim_ascii() == b"null";
    let object = first_object(if is_null { b"{}" } else { body }).map_err(invalid)?;
    let refusal = Refusal::deserialize(GoJson(&object)).map_err(invalid)?;
    match [refusal.err, refusal.error]
        .into_iter()
        .find(|t| !t.is_empty())
    {
        Some(text) => Err(AnswerError::Refused(readable(&text))),
        None => T::deserialize(GoJson(&object)).map_err(invalid),
    }
}

/// Parses the JSON object at the start of the text. Arrays are rejected: serde would accept them as structs.
pub fn parse_object<T: DeserializeOwned>(body: &[u8]) -> Result<T, serde_json::Error> {
    T::deserialize(GoJson(&first_object(body)?))
}

fn first_object(body: &[u8]) -> Result<Value, serde_json::Error> {
    let begin = body.iter().find(|b| !b.is_ascii_whitespace());
    if begin.is_some_and(|b| *b != b'{') {
        return Err(serde::de::Error::custom("expected an object"));
    }
    Value::deserialize(&mut serde_json::Deserializer::from_slice(body))
}

/// Reads the error message from the body of an answer with another status: `{"Err": …}` or plain text.
pub fn error_message(body: &[u8]) -> String {
    let parsed: Option<Refusal> = parse_object(body).ok();
    let text = parsed.and_then(|r| [r.err, r.error].into_iter().find(|t| !t.is_empty()));
    match text {
        Some(text) => readable(&text),
        None => readable(&String::from_utf8_lossy(body)),
    }
}

/// Makes a peer's text safe to show: a single line without control characters, of limited length.
pub fn readable(text: &str) -> String {
    let line = text.trim().chars().take(MAX_TEXT);
    line.map(|c| if c.is_control() { ' ' } else { c }).collect()
}

/// The answer to `Plugin.Activate`.
#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub struct Manifest {
    #[serde(rename = "Implements", deserialize_with = "engine_types::null_default")]
    pub implements: Vec<String>,
}

/// A message without content.
#[derive(Debug, Default, Serialize, Deserialize)]
pub struct Empty {}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn answers_are_parsed() {
        let read = |body: &str| parse_answer::<Manifest>(body.as_bytes()).map(|m| m.implements);
        assert_eq!(
            read(r#"{"Implements":["NetworkDriver"]}"#),
            Ok(vec!["NetworkDriver".into()])
        );
        assert_eq!(read("{\"Implements\":null}\n"), Ok(vec![]));
        assert_eq!(read("{} trailing"), Ok(vec![]));
        assert_eq!(read("null\n"), Ok(vec![]));
        assert_eq!(
            read(r#"{"Err":"no\nwater"}"#),
            Err(AnswerError::Refused("no water".into()))
        );
        assert_eq!(
            read(r#"{"Err":null,"Error":"x"}"#),
            Err(AnswerError::Refused("x".into()))
        );
        for body in [
            "",
            "[]",
            "null?",
            "{\"Implements\":7}",
            "\u{0}",
            &"[".repeat(1000),
        ] {
            std::assert_matches!(read(body), Err(AnswerError::Invalid(_)), "{body:?}");
        }
        assert_eq!(error_message(br#"{"Err":"x"}"#), "x");
        assert_eq!(
            error_message(b"  404 page not found\n"),
            "404 page not found"
        );
        assert_eq!(error_message(&[b'a'; 5000]).len(), MAX_TEXT);
    }
}
