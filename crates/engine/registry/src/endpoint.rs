//! Where a registry is reached: mirrors, plain HTTP for insecure registries, certificates and proxies.

use std::fs;
use std::path::{Path, PathBuf};
use std::time::Duration;

use ipnet::IpNet;
use reqwest::{Certificate, Client, Identity, NoProxy, Proxy};

use crate::{Error, Result};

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

/// Proxies as in `HTTP_PROXY`, `HTTPS_PROXY` and `NO_PROXY`. Empty for none.
#[derive(Clone, Default)]
pub struct Proxies {
    pub http: String,
    pub https: String,
    pub no_proxy: String,
}

/// Without the proxies' passwords.
impl std::fmt::Debug for Proxies {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Proxies")
    }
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

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Endpoint {
    /// Without a slash at its end.
    pub url: String,
    pub insecure: bool,
}

impl Settings {
    /// The mirrors of a registry. Only Docker Hub has some.
    pub(crate) async fn mirrors_of(&self, registry: &str) -> Vec<Endpoint> {
        let mut endpoints = Vec::new();
        for url in self.mirrors.iter().filter(|_| registry == HUB) {
            let url = url.trim_end_matches('/').to_owned();
            let host = url.split_once("://").map_or(url.as_str(), |(_, host)| host);
            let insecure = self.is_insecure(host).await;
            endpoints.push(Endpoint { url, insecure });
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
            url: format!("{scheme}://{host}"),
            insecure,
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

    /// A client for one endpoint, with its certificates.
    pub(crate) fn client(&self, endpoint: &Endpoint) -> Result<Client> {
        let mut builder = Client::builder()
            .user_agent(concat!("pontoon/", env!("CARGO_PKG_VERSION")))
            .connect_timeout(self.idle_timeout)
            .no_proxy();
        // Like Go's HTTP client, which never reaches this host through a proxy.
        let direct = format!("localhost,127.0.0.0/8,::1,{}", self.proxies.no_proxy);
        for (url, proxy) in [
            (&self.proxies.http, Proxy::http as fn(String) -> _),
            (&self.proxies.https, Proxy::https),
        ] {
            if !url.is_empty() {
                let url = if url.contains("://") {
                    url.clone()
                } else {
                    format!("http://{url}")
                };
                let proxy = proxy(url).map_err(|_| Error::Fatal("invalid proxy URL".into()))?;
                builder = builder.proxy(proxy.no_proxy(NoProxy::from_string(&direct)));
            }
        }
        let host = match endpoint.url.strip_prefix("https://") {
            Some(host) => host,
            // Without certificates: loading the host's takes a while, and fails where there are none.
            None => return build(builder.tls_certs_only([])),
        };
        let own = Certificates::read(&self.certificates.join(host))?;
        if let Some(identity) = own.identity {
            builder = builder.identity(identity);
        }
        if endpoint.insecure {
            return build(
                builder
                    .tls_certs_only([])
                    .tls_danger_accept_invalid_certs(true),
            );
        }
        let system = rustls_native_certs::load_native_certs().certs;
        let system = system.iter().filter_map(|c| Certificate::from_der(c).ok());
        build(builder.tls_certs_only(system.chain(own.authorities)))
    }
}

fn build(builder: reqwest::ClientBuilder) -> Result<Client> {
    let failed = |error| Error::Fatal(format!("cannot create an HTTP client: {error}"));
    builder.build().map_err(failed)
}

/// What `/etc/docker/certs.d/<host>` holds.
#[derive(Default)]
struct Certificates {
    authorities: Vec<Certificate>,
    identity: Option<Identity>,
}

impl Certificates {
    fn read(dir: &Path) -> Result<Self> {
        let mut found = Self::default();
        let Ok(entries) = fs::read_dir(dir) else {
            return Ok(found);
        };
        let mut paths: Vec<PathBuf> = entries.flatten().map(|entry| entry.path()).collect();
        paths.sort();
        for path in &paths {
            let failed = |error: &dyn std::fmt::Display| {
                Error::Fatal(format!("cannot use {}: {error}", path.display()))
            };
            let read = |path: &Path| fs::read(path).map_err(|error| failed(&error));
            match path.extension().and_then(|extension| extension.to_str()) {
                Some("crt") => {
                    let certificates = Certificate::from_pem_bundle(&read(path)?);
                    found
                        .authorities
                        .extend(certificates.map_err(|error| failed(&error))?);
                }
                Some("cert") => {
                    let key = path.with_extension("key");
                    if !key.exists() {
                        return Err(Error::Fatal(format!(
                            "missing key {} for client certificate {}",
                            key.display(),
                            path.display()
                        )));
                    }
                    let pem = [read(path)?, b"\n".to_vec(), read(&key)?].concat();
                    let identity = Identity::from_pem(&pem).map_err(|error| failed(&error))?;
                    found.identity = Some(identity);
                }
                _ => {}
            }
        }
        Ok(found)
    }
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
            let urls = endpoints.into_iter().map(|endpoint| endpoint.url);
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
