//! Where a registry is reached: mirrors, plain HTTP for insecure registries, certificates.

use std::fs;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use ipnet::IpNet;
use reqwest::{Client, Url};
use trust::{Identities, Servers};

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
    /// By default, these are the loopback networks.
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
            insecure: vec!["::1/128".into(), "127.0.0.0/8".into()],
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
    trust: Trust,
    pub is_mirror: bool,
}

#[derive(Clone, Debug, PartialEq)]
enum Trust {
    /// The server needs a valid certificate.
    Certificate,
    /// The settings name the registry as insecure.
    Name,
    /// These addresses of the registry are in insecure networks. No others are dialled, whatever DNS says later.
    Addresses {
        insecure: Vec<SocketAddr>,
        /// No proxy is used, because it could dial another address: the name has secure ones too, or means this host.
        is_direct: bool,
    },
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
            let trusts = self.trusts(host(url)).await;
            endpoints.extend(trusts.into_iter().map(|trust| Endpoint {
                base: url.trim_end_matches('/').to_owned(),
                trust,
                is_mirror: true,
            }));
        }
        endpoints
    }

    /// The registry itself, and how to reach it: first by HTTPS.
    pub(crate) async fn endpoints_of(&self, registry: &str) -> Vec<Endpoint> {
        let (host, trusts) = if registry == HUB {
            (HUB_REGISTRY, vec![Trust::Certificate])
        } else {
            (registry, self.trusts(registry).await)
        };
        let mut endpoints = Vec::new();
        for trust in trusts {
            let endpoint = |scheme| Endpoint {
                base: format!("{scheme}://{host}"),
                trust: trust.clone(),
                is_mirror: false,
            };
            endpoints.push(endpoint("https"));
            if trust != Trust::Certificate {
                endpoints.push(endpoint("http"));
            }
        }
        endpoints
    }

    /// Returns the ways to reach `host`, in the order in which they are tried.
    async fn trusts(&self, host: &str) -> Vec<Trust> {
        if self.insecure.iter().any(|insecure| insecure == host) {
            return vec![Trust::Name];
        }
        // With port 0, the client takes that of the scheme.
        let name = host_port::split_optional(host).map_or(host, |(name, _)| name);
        let addresses = tokio::net::lookup_host((name, 0)).await;
        self.trusts_for(addresses.into_iter().flatten())
    }

    fn trusts_for(&self, addresses: impl Iterator<Item = SocketAddr>) -> Vec<Trust> {
        let networks: Vec<IpNet> = self.insecure.iter().flat_map(|text| text.parse()).collect();
        let (insecure, others): (Vec<_>, Vec<_>) = addresses.partition(|address| {
            let ip = address.ip().to_canonical();
            networks.iter().any(|network| network.contains(&ip))
        });
        let mut trusts = Vec::new();
        if !insecure.is_empty() {
            let is_local = insecure
                .iter()
                .any(|address| address.ip().to_canonical().is_loopback());
            trusts.push(Trust::Addresses {
                insecure,
                is_direct: is_local || !others.is_empty(),
            });
        }
        if trusts.is_empty() || !others.is_empty() {
            trusts.push(Trust::Certificate);
        }
        trusts
    }

    /// A client for one endpoint. As in Docker, the endpoint's certificates and insecurity also count for the servers that
    /// it sends us to.
    pub(crate) fn client(&self, endpoint: &Endpoint) -> Result<Client> {
        let files = match Certificates::find(&self.certificates.join(endpoint.host())) {
            // Docker does not read these files for an insecure registry.
            Err(_) if endpoint.trust != Trust::Certificate => Certificates::default(),
            files => files?,
        };
        let servers = if endpoint.trust == Trust::Certificate {
            Servers::InFilesOrSystem(files.authorities)
        } else {
            Servers::Any
        };
        let unusable = |error| Error::Fatal(format!("cannot use {error}"));
        let mut tls = trust::client(&servers, None).map_err(unusable)?;
        tls.client_auth_cert_resolver =
            Arc::new(Identities::read(&files.identities).map_err(unusable)?);
        let mut builder = Client::builder();
        let mut proxies = self.proxies.clone();
        if let Trust::Addresses {
            insecure,
            is_direct,
        } = &endpoint.trust
            && let Some(name) = endpoint.url("/")?.domain()
        {
            builder = builder.resolve_to_addrs(name, insecure);
            if *is_direct {
                proxies.no_proxy += &format!(",{name}");
            }
        }
        builder
            .user_agent(concat!("pontoon/", env!("CARGO_PKG_VERSION")))
            .connect_timeout(self.idle_timeout)
            .redirect(reqwest::redirect::Policy::none())
            .proxy(proxies.chooser()?)
            .tls_backend_preconfigured(tls)
            .build()
            .map_err(|error| Error::Fatal(format!("cannot create an HTTP client: {error}")))
    }
}

/// The files in `/etc/docker/certs.d/<host>`.
#[derive(Default)]
struct Certificates {
    authorities: Vec<PathBuf>,
    /// Client certificates and their keys.
    identities: Vec<(PathBuf, PathBuf)>,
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
                Some("cert") if key.exists() => found.identities.push((path, key)),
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

    #[test]
    fn a_loopback_address_does_not_make_the_others_insecure() {
        let addresses = ["127.0.0.1:0", "192.0.2.1:0"].map(|text| text.parse().unwrap());
        assert_eq!(
            Settings::default().trusts_for(addresses.into_iter()),
            [
                Trust::Addresses {
                    insecure: vec![addresses[0]],
                    is_direct: true
                },
                Trust::Certificate
            ]
        );
    }

    #[tokio::test]
    async fn endpoints() {
        let settings = Settings {
            mirrors: vec!["https://mirror.test/".into()],
            insecure: vec![
                "old.test:5000".into(),
                "192.0.2.0/24".into(),
                "::1/128".into(),
            ],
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
        for secure in ["192.0.3.1:5000", "127.0.0.1:5000"] {
            assert_eq!(urls(secure).await, format!("https://{secure}"));
        }
        for insecure in ["old.test:5000", "192.0.2.9", "[::1]:5000"] {
            assert_eq!(
                urls(insecure).await,
                format!("https://{insecure} http://{insecure}")
            );
        }
    }
}
