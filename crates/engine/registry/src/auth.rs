//! Credentials of users, and what a registry wants to have them for (`WWW-Authenticate`).

use std::fmt;
use std::time::{Duration, Instant};

use base64::Engine as _;
use base64::alphabet;
use base64::engine::{DecodePaddingMode, GeneralPurpose, GeneralPurposeConfig};
use engine_types::Error;
use serde::Deserialize;

/// Clients differ in alphabet and padding.
const CONFIG: GeneralPurposeConfig =
    GeneralPurposeConfig::new().with_decode_padding_mode(DecodePaddingMode::Indifferent);
const URL_SAFE: GeneralPurpose = GeneralPurpose::new(&alphabet::URL_SAFE, CONFIG);
const STANDARD: GeneralPurpose = GeneralPurpose::new(&alphabet::STANDARD, CONFIG);

/// A user's account at a registry, as in the header `X-Registry-Auth` and the body of `POST /auth`. Empty for none.
#[derive(Clone, Default, PartialEq, Eq, Deserialize)]
#[serde(default)]
pub struct Credentials {
    pub username: String,
    pub password: String,
    /// Base64 of `username:password`; some clients send only this.
    pub auth: String,
    #[serde(rename = "serveraddress")]
    pub server_address: String,
    /// An OAuth refresh token in place of the password.
    #[serde(rename = "identitytoken")]
    pub identity_token: String,
    /// A bearer token that is sent as it is.
    #[serde(rename = "registrytoken")]
    pub registry_token: String,
}

/// Without secrets.
impl fmt::Debug for Credentials {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Credentials({:?})", self.username)
    }
}

impl Credentials {
    /// Parses the header `X-Registry-Auth`: JSON in base64. An empty header means no credentials.
    pub fn from_header(header: &str) -> engine_types::Result<Self> {
        let invalid = |error: &dyn fmt::Display| {
            Error::invalid(format!("invalid X-Registry-Auth header: {error}"))
        };
        if header.is_empty() {
            return Ok(Self::default());
        }
        let json = URL_SAFE.decode(header).or_else(|_| STANDARD.decode(header));
        let json = json.map_err(|error| invalid(&error))?;
        if json.is_empty() {
            return Ok(Self::default());
        }
        // The error does not quote a password.
        let credentials: Self = engine_types::from_json(&json).map_err(|error| invalid(&error))?;
        Ok(credentials.complete())
    }

    pub fn has_secret(&self) -> bool {
        let secrets = [
            &self.password,
            &self.auth,
            &self.identity_token,
            &self.registry_token,
        ];
        secrets.iter().any(|secret| !secret.is_empty())
    }

    /// Whether a token is only another form of these credentials, as some registries issue it.
    pub(crate) fn are_in(&self, token: &str) -> bool {
        let decoded = STANDARD.decode(token).unwrap_or_default();
        let decoded = String::from_utf8_lossy(&decoded);
        let secrets = [&self.password, &self.identity_token];
        let mut secrets = secrets.into_iter().filter(|secret| !secret.is_empty());
        secrets.any(|secret| token.contains(secret) || decoded.contains(secret))
    }

    /// Returns the header `X-Registry-Auth` for a bearer token.
    pub fn header_for_token(token: &str) -> String {
        URL_SAFE.encode(serde_json::json!({"registrytoken": token}).to_string())
    }

    /// Takes user and password out of `auth` if they are not given by themselves.
    pub fn complete(mut self) -> Self {
        if self.username.is_empty()
            && let Ok(plain) = STANDARD.decode(&self.auth)
            && let Ok(plain) = String::from_utf8(plain)
            && let Some((username, password)) = plain.split_once(':')
        {
            self.username = username.to_owned();
            self.password = password.trim_end_matches('\0').to_owned();
        }
        self
    }
}

/// How a registry wants its clients to authenticate.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Challenge {
    None,
    Basic,
    /// Get a token from `realm`.
    Bearer {
        realm: String,
        service: String,
        scope: String,
    },
}

/// Chooses the strongest challenge that we can answer.
pub(crate) fn challenge<'a>(headers: impl Iterator<Item = &'a str>) -> Challenge {
    let mut found = Challenge::None;
    for (scheme, parameters) in headers.flat_map(parse) {
        let get = |name: &str| {
            let parameter = parameters.iter().find(|(key, _)| key == name);
            parameter.map(|(_, value)| value.clone())
        };
        if scheme == "bearer"
            && let Some(realm) = get("realm")
        {
            return Challenge::Bearer {
                realm,
                service: get("service").unwrap_or_default(),
                scope: get("scope").unwrap_or_default(),
            };
        }
        if scheme == "basic" {
            found = Challenge::Basic;
        }
    }
    found
}

/// Whether an answer says that the token does not cover the repository (RFC 6750).
pub(crate) fn lacks_scope<'a>(mut headers: impl Iterator<Item = &'a str>) -> bool {
    let wanted = ("error".to_owned(), "insufficient_scope".to_owned());
    headers.any(|header| {
        let challenges = parse(header);
        challenges.iter().any(|(_, found)| found.contains(&wanted))
    })
}

type Parameters = Vec<(String, String)>;

/// Parses `Bearer realm="https://…",service="…", Basic realm="…"` (RFC 9110). What cannot be understood is left out.
fn parse(header: &str) -> Vec<(String, Parameters)> {
    let mut found: Vec<(String, Parameters)> = Vec::new();
    let mut rest = header;
    loop {
        rest = rest.trim_start_matches([' ', '\t', ',']);
        let end = rest.find([' ', '\t', ',', '=']).unwrap_or(rest.len());
        let (word, after) = rest.split_at(end);
        if word.is_empty() {
            // The end, or a `=` without a name.
            return found;
        }
        let word = word.to_ascii_lowercase();
        match after.strip_prefix('=') {
            Some(value) => {
                let (value, after) = parameter_value(value);
                rest = after;
                if let Some((_, parameters)) = found.last_mut() {
                    parameters.push((word, value));
                }
            }
            None => {
                rest = after;
                found.push((word, Vec::new()));
            }
        }
    }
}

/// Splits a parameter's value, quoted or not, from what follows it.
fn parameter_value(text: &str) -> (String, &str) {
    let Some(quoted) = text.strip_prefix('"') else {
        let end = text.find([' ', '\t', ',']).unwrap_or(text.len());
        return (text[..end].to_owned(), &text[end..]);
    };
    let mut value = String::new();
    let mut chars = quoted.char_indices();
    while let Some((at, c)) = chars.next() {
        match c {
            '"' => return (value, &quoted[at + 1..]),
            '\\' => value.extend(chars.next().map(|(_, c)| c)),
            c => value.push(c),
        }
    }
    (value, "")
}

/// A bearer token, and when a new one is needed.
#[derive(Clone)]
pub(crate) struct Token {
    pub text: String,
    pub expires: Instant,
}

/// What a token server answers.
#[derive(Deserialize)]
#[serde(default)]
#[derive(Default)]
pub(crate) struct TokenAnswer {
    token: String,
    access_token: String,
    expires_in: u64,
    pub refresh_token: String,
}

impl TokenAnswer {
    /// Renews early, because a request takes time. By the specification, a token without a lifetime has a minute.
    pub fn token(&self, now: Instant) -> crate::Result<Token> {
        let text = [&self.token, &self.access_token];
        let text = text.into_iter().find(|text| !text.is_empty());
        let missing = "authorization server did not include a token in the response";
        let text = text.ok_or_else(|| crate::Error::Fatal(missing.into()))?;
        let lifetime = Duration::from_secs(self.expires_in.clamp(60, 86_400));
        Ok(Token {
            text: text.clone(),
            expires: now + lifetime * 3 / 4,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn challenges() {
        let check = |headers: &[&str], expected: Challenge| {
            assert_eq!(challenge(headers.iter().copied()), expected, "{headers:?}");
        };
        let bearer = |realm: &str, service: &str| Challenge::Bearer {
            realm: realm.to_owned(),
            service: service.to_owned(),
            scope: String::new(),
        };
        let hub = r#"Bearer realm="https://auth.docker.io/token",service="registry.docker.io""#;
        check(
            &[hub],
            bearer("https://auth.docker.io/token", "registry.docker.io"),
        );
        check(&["Basic realm=\"Registry\""], Challenge::Basic);
        check(&[r#"Basic realm="a, b", Bearer realm=x"#], bearer("x", ""));
        check(
            &["basic", r#"BEARER Realm="a\"b" , service=s"#],
            bearer("a\"b", "s"),
        );
        for odd in [
            "",
            "=",
            "Bearer",
            "Bearer service=x",
            "Bearer realm",
            ",,=,",
            "Negotiate",
        ] {
            check(&[odd], Challenge::None);
        }
        assert!(lacks_scope(
            [r#"Bearer realm="x",scope="y",error="insufficient_scope""#].into_iter()
        ));
        assert!(!lacks_scope(["Bearer error=invalid_token"].into_iter()));
        check(&[r#"Bearer realm="open"#], bearer("open", ""));
    }

    #[test]
    fn a_password_is_found_in_a_token_that_only_encodes_it() {
        let me = Credentials {
            password: "open-sesame".into(),
            ..Credentials::default()
        };
        assert!(me.are_in("open-sesame") && me.are_in(&STANDARD.encode("me:open-sesame")));
        assert!(!me.are_in(&STANDARD.encode("a real token")));
    }

    #[test]
    fn credentials_in_headers() {
        let read = |json: &str, engine: &GeneralPurpose| {
            Credentials::from_header(&engine.encode(json)).unwrap()
        };
        let me = read(r#"{"username":"me","password":"p?>"}"#, &URL_SAFE);
        assert_eq!((me.username.as_str(), me.password.as_str()), ("me", "p?>"));
        assert_eq!(format!("{me:?}"), "Credentials(\"me\")");
        let auth = STANDARD.encode("me:a:b");
        let me = read(&format!(r#"{{"auth":"{auth}"}}"#), &STANDARD);
        assert_eq!((me.username.as_str(), me.password.as_str()), ("me", "a:b"));
        let other_case = r#"{"Username":"me","Password":"a:b","serverAddress":null}"#;
        assert_eq!(read(other_case, &URL_SAFE).password, "a:b");
        assert_eq!(read("{}", &URL_SAFE), Credentials::default());
        assert_eq!(
            Credentials::from_header("").unwrap(),
            Credentials::default()
        );
        assert!(Credentials::from_header("???").is_err());
    }
}
