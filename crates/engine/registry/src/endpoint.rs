//! Where a registry is reached: mirrors, plain HTTP for insecure registries, certificates.

use std::fs;
use std::path::{Path, PathBuf};
use std::time::Duration;

use ipnet::IpNet;
use reqwest::{Client, Url};
use trust::Servers;

use crate::{Error, Proxies, Result};

/// Docker Hub's name in images, and its registry.
pub(crate) const HUB: &str = "docker.io";
const HUB_REGISTRY: &str = "registry-1.docker.io";
/// Docker Hub's search.
pub(crate) const INDEX: &str = "index.docker.io";

/// The daemon's settings for all registries.
#[derive(Clone, Debug)]
pub struct Settings {
    /// URLs that are asked for Docker Hub's images first.
    pub mirrors: Vec<String>,
    /// Registries (`host:port`) and networks (`10.0.0.0/8`) whose certificates are not checked, and which may speak plain HTTP.
    /// Loopback addresses always belong to them.
    pub insecure: Vec<String>,
    /// Holds a folder for each `host:port` with `*.crt` (CAs), and `*.cert` with `*.key` (client certificates).
    pub certificates: PathBuf,
    pub proxies: Proxies,
    /// A connection on which nothing arrives for this long is given up.
    pub idle_timeout: Duration,
}

impl Default for Settings {
    fn default() -> Self {
        Self {
            mirrors: Vec::new(),
            insecure: Vec::new(),
            certificates: "/etc/docker/certs.d".into(),
            proxies: Proxies::default(),
            idle_timeout: Duration::from_secs(30),
        }
    }
}

#[derive(Clone)]
pub(crate) struct Endpoint {
    /// Without a slash at its end. A mirror's may have a path and a password.
    base: String,
    insecure: bool,
    pub is_mirror: bool,
}

impl Endpoint {
    pub fn url(&self, path: &str) -> Result<Url> {
        let invalid = |error| Error::Fatal(format!("invalid URL at {}: {error}", self.host()));
        Url::parse(&format!("{}{path}", self.base)).map_err(invalid)
    }

    /// The host, with its port if that is given.
    pub fn host(&self) -> &str {
        host(&self.base)
    }
}

fn host(url: &str) -> &str {
    let rest = url.split_once("://").map_or(url, |(_, rest)| rest);
    let authority = rest.split('/').next().unwrap_or_default();
    authority.rsplit('@').next().unwrap_or_default()
}

impl Settings {
    /// The mirrors of a registry. Only Docker Hub has some.
    pub(crate) async fn mirrors_of(&self, registry: &str) -> Vec<Endpoint> {
        let mut endpoints = Vec::new();
        for url in self.mirrors.iter().filter(|_| registry == HUB) {
            endpoints.push(Endpoint {
                base: url.trim_end_matches('/').to_owned(),
                insecure: self.is_insecure(host(url)).await,
                is_mirror: true,
            });
        }
        endpoints
    }

    /// The registry itself, and how to reach it: first by HTTPS.
    pub(crate) async fn endpoints_of(&self, registry: &str) -> Vec<Endpoint> {
        let host = if registry == HUB {
            HUB_REGISTRY
        } else {
            registry
        };
        let insecure = registry != HUB && self.is_insecure(host).await;
        let mut schemes = vec!["https"];
        schemes.extend(insecure.then_some("http"));
        let endpoint = |scheme| Endpoint {
            base: format!("{scheme}://{host}"),
            insecure,
            is_mirror: false,
        };
        schemes.into_iter().map(endpoint).collect()
    }

    async fn is_insecure(&self, host: &str) -> bool {
        if self.insecure.iter().any(|insecure| insecure == host) {
            return true;
        }
        let networks = self.insecure.iter().filter_map(|text| text.parse().ok());
        let networks: Vec<IpNet> = networks.collect();
        let address = match host.rsplit_once(':') {
            Some((_, port)) if port.parse::<u16>().is_ok() => host.to_owned(),
            _ => format!("{host}:443"),
        };
        let Ok(mut addresses) = tokio::net::lookup_host(address).await else {
            return false;
        };
        addresses.any(|address| {
            let ip = address.ip().to_canonical();
            ip.is_loopback() || networks.iter().any(|network| network.contains(&ip))
        })
    }

    /// A client for one endpoint. As in Docker, the endpoint's certificates and insecurity also count for the servers that
    /// it sends us to.
    pub(crate) fn client(&self, endpoint: &Endpoint) -> Result<Client> {
        let files = Certificates::find(&self.certificates.join(endpoint.host()))?;
        let servers = if endpoint.insecure {
            Servers::Any
        } else {
            Servers::InFilesOrSystem(files.authorities)
        };
        let identity = files.identity.as_ref();
        let identity = identity.map(|(certificate, key)| (certificate.as_path(), key.as_path()));
        let tls = trust::client(&servers, identity);
        let tls = tls.map_err(|error| Error::Fatal(format!("cannot use {error}")))?;
        Client::builder()
            .user_agent(concat!("pontoon/", env!("CARGO_PKG_VERSION")))
            .connect_timeout(self.idle_timeout)
            .redirect(reqwest::redirect::Policy::none())
            .proxy(self.proxies.chooser()?)
            .tls_backend_preconfigured(tls)
            .build()
            .map_err(|error| Error::Fatal(format!("cannot create an HTTP client: {error}")))
    }
}

/// The files in `/etc/docker/certs.d/<host>`.
#[derive(Default)]
struct Certificates {
    authorities: Vec<PathBuf>,
    /// A client certificate and its key.
    identity: Option<(PathBuf, PathBuf)>,
}

impl Certificates {
    fn find(dir: &Path) -> Result<Self> {
        let mut found = Self::default();
        let entries = fs::read_dir(dir).into_iter().flatten().flatten();
        let mut paths: Vec<PathBuf> = entries.map(|entry| entry.path()).collect();
        paths.sort();
        for path in paths {
            let key = path.with_extension("key");
            match path.extension().and_then(|extension| extension.to_str()) {
                // Docker takes a file without certificates for no file.
                Some("crt") if has_no_certificate(&path) => {}
                Some("crt") => found.authorities.push(path),
                Some("cert") if key.exists() => found.identity = Some((path, key)),
                Some("cert") => {
                    return Err(Error::Fatal(format!(
                        "missing key {} for client certificate {}. CA certificates must use the extension .crt",
                        key.display(),
                        path.display()
                    )));
                }
                _ => {}
            }
        }
        Ok(found)
    }
}

fn has_no_certificate(path: &Path) -> bool {
    fs::read(path).is_ok_and(|bytes| !String::from_utf8_lossy(&bytes).contains("BEGIN CERTIFICATE"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn endpoints() {
        let settings = Settings {
            mirrors: vec!["https://mirror.test/".into()],
            insecure: vec!["old.test:5000".into(), "192.0.2.0/24".into()],
            ..Settings::default()
        };
        let urls = async |registry: &str| {
            let mut endpoints = settings.mirrors_of(registry).await;
            endpoints.extend(settings.endpoints_of(registry).await);
            let urls = endpoints.into_iter().map(|endpoint| endpoint.base);
            urls.collect::<Vec<_>>().join(" ")
        };
        assert_eq!(
            urls("docker.io").await,
            "https://mirror.test https://registry-1.docker.io"
        );
        assert_eq!(urls("192.0.3.1:5000").await, "https://192.0.3.1:5000");
        for insecure in ["old.test:5000", "192.0.2.9", "127.0.0.1:5000", "[::1]:5000"] {
            assert_eq!(
                urls(insecure).await,
                format!("https://{insecure} http://{insecure}")
            );
        }
    }
}
