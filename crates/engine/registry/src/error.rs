//! Errors of registries, and Docker's messages for them.

use std::fmt;
use std::time::Duration;

use engine_types::ErrorKind;
use serde::Deserialize;

pub type Result<T, E = Error> = std::result::Result<T, E>;

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Error {
    /// The registry refused a request. `code` is one of the distribution API's, such as `MANIFEST_UNKNOWN`.
    Refused { code: String, message: String },
    /// Trying again is of no use: a password is missing, a digest is wrong.
    Fatal(String),
    /// The connection failed or broke.
    Temporary(String),
    /// The registry is overloaded or has a problem of its own. It may ask for a pause.
    Busy {
        message: String,
        pause: Option<Duration>,
    },
}

impl fmt::Display for Error {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Refused { code, message } => {
                write!(f, "{}: {message}", code.to_lowercase().replace('_', " "))
            }
            Self::Fatal(message) | Self::Temporary(message) | Self::Busy { message, .. } => {
                f.write_str(message)
            }
        }
    }
}

impl std::error::Error for Error {}

impl From<Error> for engine_types::Error {
    fn from(error: Error) -> Self {
        Self::system(error)
    }
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct Body {
    errors: Vec<Item>,
    /// Token servers give their reason here.
    details: Option<String>,
}

#[derive(Deserialize)]
struct Item {
    code: String,
    #[serde(default)]
    message: String,
}

/// Returns the beginning of an answer as one line that is safe for a terminal. Firewalls and CDNs give their reason as text.
fn excerpt(body: &[u8]) -> Option<String> {
    const LONGEST: usize = 300;
    let text = std::str::from_utf8(body).ok()?;
    let words = text.split(|c: char| c.is_whitespace() || c.is_control());
    let line = Vec::from_iter(words.filter(|word| !word.is_empty())).join(" ");
    let line = String::from_iter(line.chars().take(LONGEST));
    (!line.is_empty()).then_some(line)
}

impl Error {
    /// Whether another attempt may succeed.
    pub fn is_temporary(&self) -> bool {
        matches!(self, Self::Temporary(_) | Self::Busy { .. })
    }

    /// Parses the answer to a request that failed.
    pub(crate) fn from_answer(status: reqwest::StatusCode, body: &[u8]) -> Self {
        let unexpected = format!("received unexpected HTTP status: {status}");
        if status.is_server_error() {
            return Self::Temporary(unexpected);
        }
        let parsed = engine_types::from_json::<Body>(body).unwrap_or_default();
        if let Some(Item { code, message }) = parsed.errors.into_iter().next() {
            return Self::Refused { code, message };
        }
        let reason = parsed.details.or_else(|| excerpt(body));
        let (code, message) = match status.as_u16() {
            401 => ("UNAUTHORIZED", "authentication required".into()),
            403 => ("DENIED", unexpected),
            429 => ("TOOMANYREQUESTS", unexpected),
            _ => {
                return Self::Fatal(match reason {
                    Some(reason) => format!("{unexpected}: {reason}"),
                    None => unexpected,
                });
            }
        };
        Self::Refused {
            code: code.into(),
            message: reason.unwrap_or(message),
        }
    }

    /// A token that does not cover the repository. Docker Hub has no other answer for one that does not exist.
    pub(crate) fn denied() -> Self {
        Self::Refused {
            code: "DENIED".into(),
            message: "requested access to the resource is denied".into(),
        }
    }

    /// Describes a request without an answer, like Go's HTTP client does.
    pub(crate) fn from_transport(method: &str, url: &str, error: &reqwest::Error) -> Self {
        let mut cause: &dyn std::error::Error = error;
        while let Some(next) = cause.source() {
            cause = next;
        }
        let text = cause.to_string();
        let url_parts = reqwest::Url::parse(url).ok();
        let host = url_parts.as_ref().and_then(|url| url.host_str());
        let host = host.unwrap_or_default();
        let port = url_parts
            .as_ref()
            .and_then(|url| url.port_or_known_default());
        let address = format!("{host}:{}", port.unwrap_or_default());
        let x509 =
            |problem: &str| format!("tls: failed to verify certificate: x509: {problem}: {text}");
        let is_address = host.starts_with('[') || host.parse::<std::net::IpAddr>().is_ok();
        let text = match text.split(" (os error").next().unwrap_or_default() {
            "Connection refused" => format!("dial tcp {address}: connect: connection refused"),
            "No route to host" => format!("dial tcp {address}: connect: no route to host"),
            text if text.contains("lookup address") => {
                format!("dial tcp: lookup {host}: no such host")
            }
            text if text.contains("UnknownIssuer") || text.contains("CaUsedAsEndEntity") => {
                "tls: failed to verify certificate: x509: certificate signed by unknown authority"
                    .to_owned()
            }
            text if text.contains("InvalidContentType") => {
                "http: server gave HTTP response to HTTPS client".to_owned()
            }
            text if text.contains("not valid for name") => {
                if is_address && !text.contains("IpAddress") {
                    x509(&format!(
                        "cannot validate certificate for {host} because it doesn't contain any IP SANs"
                    ))
                } else if text.contains("not valid for any names") {
                    x509("certificate relies on legacy Common Name field, use SANs instead")
                } else {
                    x509(&format!("certificate is valid for other names, not {host}"))
                }
            }
            text if text.contains("certificate expired") || text.contains("not valid yet") => {
                x509("certificate has expired or is not yet valid")
            }
            text if text.contains("CertificateRequired") => {
                "remote error: tls: certificate required".to_owned()
            }
            "Connection reset by peer" => "read: connection reset by peer".to_owned(),
            "operation timed out" => {
                format!("dial tcp {address}: i/o timeout or TLS handshake timeout: {text}")
            }
            text => text.to_owned(),
        };
        Self::Temporary(format!("{method} {url:?}: {text}"))
    }

    /// Docker's error for an image that cannot be pulled. `repository` and `reference` are as the user sees them.
    pub fn for_image(self, repository: &str, reference: &str) -> engine_types::Error {
        let context = match &self {
            Self::Refused { code, .. } => match code.as_str() {
                "DENIED" => format!(
                    "pull access denied for {repository}, repository does not exist or may require 'docker login'"
                ),
                "MANIFEST_UNKNOWN" => format!("manifest for {reference} not found"),
                "NAME_UNKNOWN" => format!("repository {repository} not found"),
                _ => return engine_types::Error::system(self),
            },
            _ => return engine_types::Error::system(self),
        };
        engine_types::Error::new(ErrorKind::NotFound, format!("{context}: {self}"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn messages_are_dockers() {
        let answer = |status, body: &str| {
            let status = reqwest::StatusCode::from_u16(status).unwrap();
            Error::from_answer(status, body.as_bytes())
        };
        let unknown = answer(
            404,
            r#"{"errors":[{"code":"MANIFEST_UNKNOWN","message":"manifest unknown","detail":{"Tag":"x"}}]}"#,
        );
        let error = unknown.for_image("app", "app:x");
        assert_eq!(error.kind, ErrorKind::NotFound);
        assert_eq!(
            error.message,
            "manifest for app:x not found: manifest unknown: manifest unknown"
        );
        assert_eq!(
            Error::denied().for_image("app", "app:x").message,
            "pull access denied for app, repository does not exist or may require 'docker login': denied: \
             requested access to the resource is denied"
        );
        assert_eq!(
            answer(401, "").to_string(),
            "unauthorized: authentication required"
        );
        assert_eq!(
            answer(401, r#"{"details":"incorrect password"}"#).to_string(),
            "unauthorized: incorrect password"
        );
        assert!(
            answer(403, "<html>")
                .for_image("app", "app:x")
                .message
                .starts_with("pull access denied")
        );
        assert_eq!(
            answer(403, "blocked by\r\n the \x1b firewall\n").to_string(),
            "denied: blocked by the firewall"
        );
        assert_eq!(
            answer(451, "not in your country").to_string(),
            "received unexpected HTTP status: 451 Unavailable For Legal Reasons: not in your country"
        );
        assert_eq!(
            answer(403, &"é".repeat(9000)).to_string(),
            format!("denied: {}", "é".repeat(300))
        );
        assert!(answer(429, "").to_string().starts_with("toomanyrequests"));
        let limit =
            r#"{"errors":[{"code":"TOOMANYREQUESTS","message":"You have reached your limit"}]}"#;
        assert_eq!(
            answer(429, limit).to_string(),
            "toomanyrequests: You have reached your limit"
        );
        assert_eq!(
            answer(502, "<html>"),
            Error::Temporary("received unexpected HTTP status: 502 Bad Gateway".into())
        );
    }
}
