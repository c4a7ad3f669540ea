//! Reads the password, and refuses one that is easy to get.
//!
//! A host or a mesh that works with such a password already goes on, with a warning.

use std::fs::File;
use std::io::Read as _;
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;

use anyhow::{Result, bail, ensure};
use futures_util::future::join_all;
use tokio::net::lookup_host;
use tracing::warn;

use crate::connection::Connection;
use crate::handshake::Tls;
use crate::secret::Secret;

const MIN_CHARACTERS: usize = 12;
const ADVICE: &str = "make one with `openssl rand -base64 32`";

const EXPOSED: &str = "other users of this host can read or change the mesh's password: chmod 600";
/// Ignoring it would cut this host off from those of earlier releases with the same file.
const BYTE_ORDER_MARK: &str = "the file begins with a byte order mark, which is a part of the mesh's password: \
                               hosts whose file has none will be refused";

/// Returns the password, and what is wrong with its file.
fn read_file(path: &Path) -> Result<(String, Vec<&'static str>)> {
    let mut file = File::open(path)?;
    let metadata = file.metadata()?;
    let others = if metadata.gid() == 0 { 0o006 } else { 0o066 };
    let mut text = String::new();
    file.read_to_string(&mut text)?;
    let password = text.trim();
    ensure!(!password.is_empty(), "it is empty");
    let mut flaws = Vec::from_iter((metadata.mode() & others != 0).then_some(EXPOSED));
    flaws.extend(password.starts_with('\u{feff}').then_some(BYTE_ORDER_MARK));
    Ok((password.to_owned(), flaws))
}

/// Returns the warnings about a password file. It fails if no host could start with the file.
pub fn check_password_file(path: &Path) -> Result<Vec<&'static str>> {
    Ok(read_file(path)?.1)
}

/// `has_joined`: this host has been in the mesh before. `hosts` are those to join it through.
pub async fn read(path: &Path, has_joined: bool, hosts: &[String]) -> Result<Secret> {
    let (password, flaws) = &read_file(path)?;
    ensure!(has_joined || !flaws.contains(&EXPOSED), EXPOSED);
    for flaw in flaws {
        warn!(file = %path.display(), "{flaw}");
    }
    let secret = Secret::new(password);
    if password.chars().count() < MIN_CHARACTERS {
        if !has_joined && !is_in_use(&secret, hosts).await? {
            bail!(
                "the password of a new mesh needs at least {MIN_CHARACTERS} characters, and no \
                 host of --mesh answers with this one: {ADVICE}"
            );
        }
        warn!(
            file = %path.display(),
            "the mesh's password has fewer than {MIN_CHARACTERS} characters and can be guessed: \
             {ADVICE}, and change it on all hosts"
        );
    }
    Ok(secret)
}

/// Whether one of the hosts is in a mesh with this password.
async fn is_in_use(secret: &Secret, hosts: &[String]) -> Result<bool> {
    let tls = Tls::new(secret)?;
    let mut addresses = Vec::new();
    for host in hosts {
        let found = lookup_host(host_port::split(host)?).await;
        addresses.extend(found.into_iter().flatten());
    }
    let connect = |address| Connection::connect(address, &tls);
    let attempts = join_all(addresses.into_iter().map(connect)).await;
    Ok(attempts.iter().any(Result::is_ok))
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt as _;

    use super::*;
    use crate::handshake::tests::listen;

    async fn error(password: &str, mode: u32, has_joined: bool, hosts: &[String]) -> String {
        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(&file, password).unwrap();
        std::fs::set_permissions(&file, std::fs::Permissions::from_mode(mode)).unwrap();
        let read = read(file.path(), has_joined, hosts).await;
        read.err().map_or_default(|e| e.to_string())
    }

    #[tokio::test]
    async fn weak_password_is_refused_unless_a_mesh_has_it_already() {
        assert_eq!(error("twelve chars\n", 0o600, false, &[]).await, "");
        let short = error("eleven char\n", 0o600, false, &[]).await;
        assert!(short.contains("at least 12 characters"), "{short}");
        let readable = error("twelve chars", 0o644, false, &[]).await;
        assert!(readable.contains("chmod 600"), "{readable}");
        assert_eq!(error("a", 0o644, true, &[]).await, "");
        assert_eq!(error(" \n", 0o600, true, &[]).await, "it is empty");

        let (listener, address) = listen().await;
        let tls = Tls::new(&Secret::new("a")).unwrap();
        tokio::spawn(async move {
            for _ in 0..2 {
                let _ = tls.accept(listener.accept().await.unwrap().0).await;
            }
        });
        let hosts = [address.to_string()];
        assert_eq!(error("a", 0o600, false, &hosts).await, "");
        assert_eq!(error("b", 0o600, false, &hosts).await, short);
    }
}
