//! Finds the API server and the credentials. `kube` reads the file; this module adds what kubectl
//! accepts beyond that.

use std::net::IpAddr;
use std::path::Path;

use hyper::Uri;
use hyper_util::client::proxy::matcher::Matcher;
use kube::Config;
use kube::config::{KubeConfigOptions, Kubeconfig};
use tower::BoxError;

/// As in flanneld, the credentials are those of the pod's service account unless there is a file.
pub async fn load(file: Option<&Path>, url: Option<&str>) -> Result<Config, String> {
    let mut config = match (file, url) {
        (Some(file), _) => from_file(file, url).await.map_err(|error| {
            // The lines after the first quote the file, which has secrets.
            let error = error.to_string();
            format!("cannot use {}: {}", file.display(), error.lines().next().unwrap_or_default())
        })?,
        (None, Some(text)) => {
            let url: Uri = text.parse().map_err(|error| format!("invalid --kube-api-url \"{text}\": {error}"))?;
            let mut config = match Config::incluster() {
                Ok(config) if url.scheme_str() != Some("http") => config,
                _ => Config::new(url.clone()),
            };
            config.cluster_url = url;
            config
        }
        (None, None) => Config::incluster().map_err(|error| {
            format!("cannot use the pod's service account ({error}): outside a pod, give --kubeconfig-file")
        })?,
    };
    complete_url(&mut config)?;
    Ok(config)
}

async fn from_file(file: &Path, url: Option<&str>) -> Result<Config, BoxError> {
    let mut kubeconfig = Kubeconfig::read_from(file)?;
    // `kube` has turned an empty path into the file's directory.
    let clear_empty =
        |path: &mut Option<String>| path.take_if(|path| path.is_empty() || path.ends_with('/'));
    let mut proxies = Vec::new();
    for cluster in kubeconfig
        .clusters
        .iter_mut()
        .filter_map(|named| named.cluster.as_mut())
    {
        cluster.server = url.map(Into::into).or(cluster.server.take());
        clear_empty(&mut cluster.certificate_authority);
        cluster.tls_server_name.take_if(|name| name.is_empty());
        let data = cluster
            .certificate_authority_data
            .take()
            .unwrap_or_default();
        cluster.certificate_authority_data =
            Some(String::from_iter(data.split_whitespace())).filter(|data| !data.is_empty());
        proxies.extend(
            cluster
                .proxy_url
                .as_ref()
                .and_then(|url| url.parse::<Uri>().ok()),
        );
    }
    let mut config =
        Config::from_custom_kubeconfig(kubeconfig, &KubeConfigOptions::default()).await?;
    let user = &mut config.auth_info;
    for path in [
        &mut user.client_certificate,
        &mut user.client_key,
        &mut user.token_file,
    ] {
        clear_empty(path);
    }
    for name in [
        &mut user.username,
        &mut user.impersonate,
        &mut user.impersonate_uid,
    ] {
        name.take_if(|name| name.is_empty());
    }
    complete_url(&mut config)?;
    if is_exempt_from_proxy(&config.cluster_url) {
        config.proxy_url.take_if(|proxy| !proxies.contains(proxy));
    }
    Ok(config)
}

/// Whether `HTTPS_PROXY` does not apply, because of `NO_PROXY` or because the server is local.
fn is_exempt_from_proxy(url: &Uri) -> bool {
    let host = url.host().unwrap_or_default().trim_matches(['[', ']']);
    let is_local = host == "localhost" || host.parse().is_ok_and(|ip: IpAddr| ip.is_loopback());
    is_local || Matcher::from_env().intercept(url).is_none()
}

/// A server without a scheme has TLS if anything about TLS is set.
fn complete_url(config: &mut Config) -> Result<(), String> {
    let given = config.cluster_url.to_string();
    let invalid =
        || format!("invalid address of the API server \"{given}\": want https://HOST:PORT");
    if config.cluster_url.scheme().is_none() {
        let user = &config.auth_info;
        let has_tls = config.root_cert.is_some()
            || config.accept_invalid_certs
            || user.client_certificate.is_some()
            || user.client_certificate_data.is_some();
        let scheme = if has_tls { "https" } else { "http" };
        config.cluster_url = format!("{scheme}://{given}")
            .parse()
            .map_err(|_| invalid())?;
    }
    match config.cluster_url.scheme_str() {
        Some("https" | "http") => Ok(()),
        _ => Err(invalid()),
    }
}
