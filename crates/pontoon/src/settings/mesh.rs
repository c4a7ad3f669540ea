//! Parses the options about a mesh of hosts.

use std::path::PathBuf;

use anyhow::{Context as _, Result, bail};

use super::options::Options;

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Mesh {
    /// Hosts to join the mesh through, each with its port.
    pub hosts: Vec<String>,
    pub password_file: PathBuf,
}

pub fn read(options: &Options) -> Result<Option<Mesh>> {
    let hosts = options.list("mesh");
    let hosts = hosts.iter().flat_map(|hosts| hosts.split(','));
    let hosts: Vec<String> = hosts
        .map(str::trim)
        .filter(|host| !host.is_empty())
        .map(with_port)
        .collect::<Result<_>>()?;
    match (hosts.is_empty(), options.non_empty("mesh-password-file")) {
        (true, None) => Ok(None),
        (true, Some(_)) => bail!(
            "--mesh-password-file needs --mesh=HOST: on the first host, that is its own address"
        ),
        (false, None) => bail!(
            "--mesh needs --mesh-password-file: the password keeps other hosts out and encrypts the traffic"
        ),
        (false, Some(_)) if options.is_set("cluster-store") => {
            bail!("--mesh and --cluster-store exclude each other")
        }
        (false, Some(file)) => Ok(Some(Mesh {
            hosts,
            password_file: file.into(),
        })),
    }
}

/// Adds the port if the host has none. IPv6 addresses with a port are in brackets.
fn with_port(text: &str) -> Result<String> {
    let (host, port) = host_port::split_typed(text).context("invalid --mesh")?;
    Ok(host_port::join(host, port.unwrap_or(mesh::PORT)))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn hosts(text: &str) -> Vec<String> {
        let options = [("mesh", text), ("mesh-password-file", "/p")];
        let options = options.map(|(key, value)| (key, vec![value.to_owned()]));
        read(&Options(options.into())).unwrap().unwrap().hosts
    }

    #[test]
    fn hosts_have_the_default_port() {
        assert_eq!(hosts("h1, 10.0.0.2:7000"), ["h1:6783", "10.0.0.2:7000"]);
        assert_eq!(
            hosts("fd00::1,[fd00::2]:70,[fd00::3]"),
            ["[fd00::1]:6783", "[fd00::2]:70", "[fd00::3]:6783"]
        );
    }

    #[test]
    fn a_mesh_needs_a_password() {
        let only = |key| read(&Options([(key, vec!["x".to_owned()])].into()));
        assert!(
            only("mesh")
                .unwrap_err()
                .to_string()
                .contains("--mesh-password-file")
        );
        assert!(only("mesh-password-file").is_err());
        assert_eq!(only("mtu").unwrap(), None);
    }
}
