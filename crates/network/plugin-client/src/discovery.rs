//! Plugin discovery: a plugin is a socket with its name, or a specification file with its address.

use std::collections::BTreeSet;
use std::os::unix::fs::{FileTypeExt as _, MetadataExt as _};
use std::path::{Path, PathBuf};
use std::time::SystemTime;

use serde::Deserialize;

use crate::address::Address;
use crate::tls::TlsConfig;

/// Maximum size of a specification file.
const MAX_SPEC: u64 = 64 << 10;

/// The address of a plugin, and how to connect.
#[derive(Clone, Debug, PartialEq)]
pub struct PluginSpec {
    pub address: Address,
    pub tls: TlsConfig,
}

/// The inode and the creation time of a socket's file. A plugin that restarts creates another.
pub type SocketId = (u64, SystemTime);

impl PluginSpec {
    pub fn socket_id(&self) -> Option<SocketId> {
        let Address::Unix(path) = &self.address else {
            return None;
        };
        let file = path.metadata().ok()?;
        Some((file.ino(), file.modified().ok()?))
    }
}

/// A `.json` file.
#[derive(Debug, Deserialize)]
#[serde(rename_all = "PascalCase")]
struct JsonSpec {
    addr: String,
    #[serde(
        default,
        rename = "TLSConfig",
        deserialize_with = "engine_types::null_default"
    )]
    tls: TlsConfig,
}

/// Finds a plugin by name: first sockets in all directories, then `.spec` and `.json` files in each directory. Returns
/// `None` if there is no such plugin.
pub fn find(dirs: &[PathBuf], name: &str) -> Result<Option<PluginSpec>, String> {
    if !is_valid_name(name) {
        return Ok(None);
    }
    for path in dirs.iter().flat_map(|dir| candidates(dir, name, "sock")) {
        let file = disk::found(path.metadata()).map_err(|e| with_path(&path, e))?;
        if file.is_some_and(|file| file.file_type().is_socket()) {
            let address = Address::Unix(path);
            let tls = TlsConfig::default();
            return Ok(Some(PluginSpec { address, tls }));
        }
    }
    for dir in dirs {
        for path in candidates(dir, name, "spec") {
            if let Some(text) = read(&path)? {
                return parse_spec(&text).map(Some).map_err(|e| with_path(&path, e));
            }
        }
        for path in candidates(dir, name, "json") {
            if let Some(text) = read(&path)? {
                return parse_json(&text).map(Some).map_err(|e| with_path(&path, e));
            }
        }
    }
    Ok(None)
}

/// Finds the names of all plugins: those of sockets and specification files, and of folders that may have one.
pub fn names(dirs: &[PathBuf]) -> Result<BTreeSet<String>, String> {
    let mut entries = Vec::new();
    for dir in dirs {
        entries.extend(disk::entries(dir).map_err(|e| with_path(dir, e))?);
    }
    let names = entries.into_iter().filter_map(|entry| {
        let path = PathBuf::from(entry.file_name());
        let known = path
            .extension()
            .is_none_or(|ext| ["sock", "spec", "json"].iter().any(|known| ext == *known));
        let name = path.file_stem()?.to_str()?.to_owned();
        known.then_some(name)
    });
    Ok(names.collect())
}

/// Returns `<dir>/<name>.<ext>` and `<dir>/<name>/<name>.<ext>`.
fn candidates(dir: &Path, name: &str, ext: &str) -> [PathBuf; 2] {
    let file = format!("{name}.{ext}");
    [dir.join(&file), dir.join(name).join(file)]
}

/// Whether this can be a plugin's name. It must not lead to another directory.
fn is_valid_name(name: &str) -> bool {
    let is_valid = |b: u8| b.is_ascii_alphanumeric() || matches!(b, b'_' | b'.' | b'-');
    name.len() < 128
        && name.bytes().all(is_valid)
        && name
            .bytes()
            .next()
            .is_some_and(|b| b.is_ascii_alphanumeric())
}

fn read(path: &Path) -> Result<Option<String>, String> {
    let Some(metadata) = disk::found(path.metadata()).map_err(|e| with_path(path, e))? else {
        return Ok(None);
    };
    if !metadata.is_file() || metadata.len() > MAX_SPEC {
        return Err(with_path(path, "not a file of at most 64 KiB"));
    }
    let text = disk::read_text(path).map_err(|e| with_path(path, e))?;
    Ok(Some(text))
}

fn with_path(path: &Path, error: impl std::fmt::Display) -> String {
    format!("{}: {error}", path.display())
}

/// Parses a `.spec` file.
pub fn parse_spec(text: &str) -> Result<PluginSpec, String> {
    Ok(PluginSpec {
        address: Address::parse(text.trim())?,
        tls: TlsConfig::default(),
    })
}

/// Parses a `.json` file.
pub fn parse_json(text: &str) -> Result<PluginSpec, String> {
    let json: JsonSpec = engine_types::from_json(text.as_bytes()).map_err(|e| e.to_string())?;
    Ok(PluginSpec {
        address: Address::parse(json.addr.trim())?,
        tls: json.tls,
    })
}

#[cfg(test)]
mod tests {
    use std::os::unix::net::UnixListener;

    use super::*;

    #[test]
    fn sockets_are_found_before_specification_files() {
        let dir = tempfile::tempdir().unwrap();
        let (run, etc) = (dir.path().join("run"), dir.path().join("etc"));
        for sub in [run.join("deep"), etc.join("far")] {
            std::fs::create_dir_all(sub).unwrap();
        }
        let _sockets =
            ["flat.sock", "deep/deep.sock"].map(|name| UnixListener::bind(run.join(name)).unwrap());
        std::fs::write(run.join("plain.sock"), "not a socket").unwrap();
        std::fs::write(etc.join("flat.spec"), "tcp://127.0.0.1:1").unwrap();
        std::fs::write(etc.join("text.spec"), "\n tcp://127.0.0.1:80 \n").unwrap();
        std::fs::write(etc.join("bad.spec"), "nowhere").unwrap();
        std::fs::write(
            etc.join("far/far.json"),
            r#"{"Name":"x","addr":"https://far.example:443/plugin","tlsConfig":{"caFile":"/ca","CertFile":"/c","KeyFile":"/k"}}"#,
        )
        .unwrap();
        let dirs = [run.clone(), etc];
        let found = |name: &str| match find(&dirs, name) {
            Ok(None) => "none".to_string(),
            Ok(Some(spec)) => spec.address.to_string(),
            Err(error) => error.replace(&dir.path().display().to_string(), ""),
        };
        let run = run.display();
        for (name, expected) in [
            ("flat", format!("unix://{run}/flat.sock")),
            ("deep", format!("unix://{run}/deep/deep.sock")),
            ("text", "tcp://127.0.0.1:80".into()),
            ("far", "https://far.example:443".into()),
            ("plain", "none".into()),
            ("nobody", "none".into()),
            ("../run/flat", "none".into()),
            ("", "none".into()),
            (".", "none".into()),
            (
                "bad",
                "/etc/bad.spec: invalid plugin address: nowhere".into(),
            ),
        ] {
            assert_eq!(found(name), expected, "{name}");
        }
        let all = names(&dirs).unwrap().into_iter().collect::<Vec<_>>();
        assert_eq!(all, ["bad", "deep", "far", "flat", "plain", "text"]);
        let tls = find(&dirs, "far").unwrap().unwrap().tls;
        assert_eq!(tls.ca_file, "/ca");
    }
}
