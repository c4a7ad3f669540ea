//! Builds the client of the API server. `kube` does the logins. The connections are ours, because
//! `trust` accepts the certificates that Go accepts.

use std::path::Path;
use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use hyper::header::{AUTHORIZATION, HeaderValue};
use hyper::{Request, Uri};
use hyper_rustls::{FixedServerNameResolver, HttpsConnectorBuilder};
use hyper_util::client::legacy;
use hyper_util::client::legacy::connect::HttpConnector;
use hyper_util::client::legacy::connect::proxy::{SocksV5, Tunnel};
use hyper_util::client::proxy::matcher::Matcher;
use hyper_util::rt::{TokioExecutor, TokioIo};
use kube::client::{Body, ConfigExt as _};
use kube::{Client, Config};
use rustls::ClientConfig;
use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use secrecy::ExposeSecret as _;
use tokio::net::TcpStream;
use tower::util::BoxCloneSyncService;
use tower::{BoxError, ServiceBuilder, ServiceExt as _};
use trust::Servers;

const INVALID_PROXY: &str = "the proxy's URL is invalid";
const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);

pub fn new(mut config: Config) -> Result<Client, BoxError> {
    let mut https = HttpsConnectorBuilder::new()
        .with_tls_config(tls(&config)?)
        .https_or_http();
    if let Some(name) = config.tls_server_name.clone() {
        https = https.with_server_name_resolver(FixedServerNameResolver::new(name.try_into()?));
    }
    let https = https
        .enable_http1()
        .wrap_connector(connector(config.proxy_url.as_ref())?);
    let http = legacy::Client::builder(TokioExecutor::new()).build(https);

    let token_file = config.auth_info.token_file.take();
    let token = config.auth_info.token.take();
    // A file is read for each request, because kubelet replaces the token in it.
    let authorization = move || match (&token_file, &token) {
        (Some(file), _) => {
            bearer(&disk::read_text(file).map_err(|error| format!("cannot read {file}: {error}"))?)
        }
        (None, Some(token)) => bearer(token.expose_secret()),
        (None, None) => Ok(None),
    };
    let login = if authorization()?.is_some() {
        None
    } else {
        config.auth_layer()?
    };
    let send = move |mut request: Request<Body>| {
        let http = http.clone();
        let authorization = authorization();
        async move {
            request
                .headers_mut()
                .extend(authorization?.map(|value| (AUTHORIZATION, value)));
            Ok::<_, BoxError>(http.request(request).await?)
        }
    };
    let service = ServiceBuilder::new()
        .layer(config.base_uri_layer())
        .option_layer(login)
        .layer(config.extra_headers_layer()?)
        .service_fn(send);
    Ok(Client::new(service, config.default_namespace))
}

fn connector(
    proxy: Option<&Uri>,
) -> Result<BoxCloneSyncService<Uri, TokioIo<TcpStream>, BoxError>, BoxError> {
    let mut tcp = HttpConnector::new();
    tcp.enforce_http(false);
    tcp.set_connect_timeout(Some(CONNECT_TIMEOUT));
    let Some(proxy) = proxy else {
        return Ok(BoxCloneSyncService::new(tcp.map_err(Into::into)));
    };
    // The matcher takes the login out of the URL.
    let matcher = Matcher::builder().all(proxy.to_string());
    // Its error could quote the password.
    let matcher = matcher.build_strict().map_err(|_| INVALID_PROXY)?;
    let proxy = matcher
        .intercept(&Uri::from_static("https://any"))
        .ok_or(INVALID_PROXY)?;
    match proxy.uri().scheme_str() {
        Some("http") => {
            let mut tunnel = Tunnel::new(proxy.uri().clone(), tcp);
            if let Some(login) = proxy.basic_auth() {
                tunnel = tunnel.with_auth(login.clone());
            }
            Ok(BoxCloneSyncService::new(tunnel.map_err(Into::into)))
        }
        Some("socks5" | "socks5h") => {
            let mut socks = SocksV5::new(proxy.uri().clone(), tcp);
            if let Some((user, password)) = proxy.raw_auth() {
                socks = socks.with_auth(user.into(), password.into());
            }
            Ok(BoxCloneSyncService::new(socks.map_err(Into::into)))
        }
        _ => Err("the proxy's URL must begin with http:// or socks5://".into()),
    }
}

fn bearer(token: &str) -> Result<Option<HeaderValue>, BoxError> {
    let token = token.trim();
    let mut value = HeaderValue::try_from(format!("Bearer {token}"))
        .map_err(|_| "the token has invalid characters")?;
    value.set_sensitive(true);
    Ok((!token.is_empty()).then_some(value))
}

fn tls(config: &Config) -> Result<ClientConfig, BoxError> {
    let servers = match &config.root_cert {
        _ if config.accept_invalid_certs => Servers::Any,
        Some(roots) => Servers::Below(roots.iter().cloned().map(Into::into).collect()),
        None => Servers::InFilesOrSystem(Vec::new()),
    };
    let mut tls = trust::client(&servers, None)?;
    let user = &config.auth_info;
    let certificate = read(
        "client-certificate",
        user.client_certificate_data.as_deref(),
        user.client_certificate.as_deref(),
    )?;
    let key_data = user
        .client_key_data
        .as_ref()
        .map(|data| data.expose_secret());
    if let Some(certificate) = certificate {
        let key = read("client-key", key_data, user.client_key.as_deref())?;
        let key = PrivateKeyDer::from_pem_slice(&key.unwrap_or_default())
            .map_err(|_| "client-key has no private key in PEM")?;
        let chain = CertificateDer::pem_slice_iter(&certificate)
            .flatten()
            .collect();
        let identity = trust::identity(chain, Path::new("client-certificate"), key);
        tls.client_auth_cert_resolver = identity.map_err(|error| format!("client-key: {error}"))?;
    } else if user.exec.is_some() {
        // The program may print a certificate. `kube` needs a default provider, which may be set already.
        let _ = rustls::crypto::aws_lc_rs::default_provider().install_default();
        tls.client_auth_cert_resolver = config.rustls_client_config()?.client_auth_cert_resolver;
    }
    Ok(tls)
}

/// Reads a field that is given as base64 or as a file.
fn read(field: &str, data: Option<&str>, file: Option<&str>) -> Result<Option<Vec<u8>>, String> {
    let data = String::from_iter(data.unwrap_or_default().split_whitespace());
    if !data.is_empty() {
        return STANDARD
            .decode(data)
            .map(Some)
            .map_err(|_| format!("{field}-data is not base64"));
    }
    file.map(|file| std::fs::read(file).map_err(|error| format!("cannot read {file}: {error}")))
        .transpose()
}
