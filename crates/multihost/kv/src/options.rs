//! How to connect to a store: by TLS, and with a login or a token.

use std::collections::BTreeMap;
use std::fmt;
use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;

use serde::{Deserialize, Serialize};

use crate::{Identity, Tls};

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Options {
    pub tls: Option<Tls>,
    pub login: Option<Login>,
    pub token: Option<Token>,
}

/// An ACL token of Consul.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Token(pub String);

impl fmt::Debug for Token {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Token")
    }
}

impl Token {
    fn read(source: &str, file: &str) -> Result<Self, String> {
        let token = read_password(file.as_ref()).map(Self);
        token.map_err(|error| format!("{source} {file}: {error}"))
    }

    /// The token in the variables that Consul's own clients read.
    pub(crate) fn of_environment() -> Result<Option<Self>, String> {
        const FILE: &str = "CONSUL_HTTP_TOKEN_FILE";
        let variable = |name| std::env::var(name).ok().filter(|value| !value.is_empty());
        match variable(FILE) {
            Some(file) => Self::read(FILE, &file).map(Some),
            None => Ok(variable("CONSUL_HTTP_TOKEN").map(Self)),
        }
    }
}

#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Login {
    pub user: String,
    pub password: String,
}

/// Without the password.
impl fmt::Debug for Login {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Login({:?})", self.user)
    }
}

impl Options {
    /// Names of the options that users can set. The first three are Docker's.
    pub const NAMES: [&str; 6] = [
        "kv.cacertfile",
        "kv.certfile",
        "kv.keyfile",
        "kv.username",
        "kv.passwordfile",
        "kv.tokenfile",
    ];

    /// Parses the options that have one of [`Self::NAMES`], and reads the password.
    pub fn parse(options: &BTreeMap<String, String>) -> Result<Self, String> {
        let [ca, certificate, key, user, password, token] =
            Self::NAMES.map(|name| options.get(name).filter(|value| !value.is_empty()));
        // The process that stands in for the daemon has another working directory.
        let absolute =
            |file: &String| std::path::absolute(file).map_err(|e| format!("{file}: {e}"));
        let identity = match (certificate, key) {
            (None, None) => None,
            (Some(certificate), Some(key)) => Some(Identity {
                certificate: absolute(certificate)?,
                key: absolute(key)?,
            }),
            _ => {
                return Err("kv.certfile and kv.keyfile belong together: give both or none".into());
            }
        };
        let tls = match ca.map(absolute).transpose()? {
            Some(ca) => Some(Tls { ca, identity }),
            None if identity.is_some() => {
                return Err("kv.cacertfile is missing: it says whose servers to trust".into());
            }
            None => None,
        };
        let login = match (user, password) {
            (None, None) => None,
            (Some(user), Some(file)) => {
                let password = read_password(file.as_ref());
                Some(Login {
                    user: user.clone(),
                    password: password
                        .map_err(|error| format!("kv.passwordfile {file}: {error}"))?,
                })
            }
            _ => {
                return Err(
                    "kv.username and kv.passwordfile belong together: give both or none".into(),
                );
            }
        };
        let token = token
            .map(|file| Token::read("kv.tokenfile", file))
            .transpose()?;
        Ok(Self { tls, login, token })
    }
}

fn read_password(file: &Path) -> Result<String, String> {
    let text = disk::read_text(file).map_err(|error| error.to_string())?;
    let mode = file.metadata().map_err(|error| error.to_string())?;
    if mode.permissions().mode() & 0o007 != 0 {
        return Err("every user of this host can read it: chmod 600".to_owned());
    }
    Ok(text.trim_end_matches(['\r', '\n']).to_owned())
}

#[cfg(test)]
#[allow(clippy::unwrap_used, reason = "a panic is how a test fails")]
mod tests {
    use super::*;

    fn parse(text: &str) -> Result<Options, String> {
        let options = text.split_whitespace().filter_map(|o| o.split_once('='));
        let options = options.map(|(name, value)| (name.to_owned(), value.to_owned()));
        Options::parse(&options.collect())
    }

    #[test]
    fn incomplete_certificates_are_no_reason_to_go_without() {
        assert_eq!(parse("").unwrap(), Options::default());
        let only_ca = parse("kv.cacertfile=/ca").unwrap().tls.unwrap();
        assert!(only_ca.identity.is_none());
        let all = parse("kv.cacertfile=/ca kv.certfile=/cert kv.keyfile=/key").unwrap();
        assert!(all.tls.unwrap().identity.is_some());
        for wrong in ["kv.certfile=/cert", "kv.certfile=/cert kv.keyfile=/key"] {
            assert!(parse(wrong).is_err(), "{wrong}");
        }
    }

    #[test]
    fn a_password_is_in_a_file_that_others_cannot_read() {
        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(&file, "secret word\n").unwrap();
        let text = format!("kv.username=root kv.passwordfile={}", file.path().display());
        let login = parse(&text).unwrap().login.unwrap();
        assert_eq!(login.password, "secret word");
        assert_eq!(format!("{login:?}"), "Login(\"root\")");
        let readable = std::fs::Permissions::from_mode(0o644);
        std::fs::set_permissions(&file, readable).unwrap();
        assert!(parse(&text).unwrap_err().contains("chmod 600"));
        assert!(parse("kv.username=root").is_err());
    }
}
