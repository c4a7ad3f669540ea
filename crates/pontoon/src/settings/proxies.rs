//! Proxies, through which the daemon reaches registries.

use registry::Proxies;

use super::options::Options;

/// Takes each value from the options, else from the environment (`HTTP_PROXY`, `http_proxy` …).
pub fn read(options: &Options) -> Proxies {
    let value = |key: &str| {
        let variable = key.replace('-', "_");
        let from_environment = || {
            let names = [variable.to_uppercase(), variable.clone()];
            let mut values = names.iter().filter_map(|name| std::env::var(name).ok());
            values.find(|value| !value.is_empty())
        };
        options
            .non_empty(key)
            .or_else(from_environment)
            .unwrap_or_default()
    };
    Proxies {
        http: value("http-proxy"),
        https: value("https-proxy"),
        no_proxy: value("no-proxy"),
    }
}

/// Returns `http://xxxxx:xxxxx@proxy:3128` for `http://user:password@proxy:3128`.
pub fn mask_credentials(url: &str) -> String {
    let (scheme, rest) = url.split_at(url.find("://").map_or(0, |at| at + 3));
    match rest.rsplit_once('@') {
        Some((_, host)) => format!("{scheme}xxxxx:xxxxx@{host}"),
        None => url.to_owned(),
    }
}
