//! Chooses the proxy for a request by Go's rules, which are those of dockerd.

use std::net::IpAddr;

use ipnet::IpNet;
use reqwest::{Proxy, Url};

use crate::{Error, Result};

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

impl Proxies {
    pub(crate) fn chooser(&self) -> Result<Proxy> {
        let http = parse(&self.http, "HTTP")?;
        let https = parse(&self.https, "HTTPS")?;
        let no_proxy = self.no_proxy.to_lowercase();
        Ok(Proxy::custom(move |url| {
            let proxy = if url.scheme() == "https" {
                &https
            } else {
                &http
            };
            proxy.clone().filter(|_| !is_direct(&no_proxy, url))
        }))
    }
}

fn parse(text: &str, kind: &str) -> Result<Option<Url>> {
    let text = text.trim();
    let (scheme, rest) = text.split_once("://").unwrap_or(("http", text));
    // The text may have a password, so the error does not quote it.
    let invalid = || {
        Error::Fatal(format!(
            "invalid proxy for {kind}: write [http|https|socks5]://[user:password@]host[:port]"
        ))
    };
    let scheme = match scheme.to_lowercase().as_str() {
        _ if text.is_empty() => return Ok(None),
        "http" => "http",
        "https" => "https",
        // Go always lets the proxy resolve names.
        "socks5" | "socks5h" => "socks5h",
        _ => return Err(invalid()),
    };
    let url = Url::parse(&format!("{scheme}://{rest}")).ok();
    url.filter(Url::has_host).ok_or_else(invalid).map(Some)
}

/// Whether `url` is on this host, or matches an entry of `no_proxy`.
fn is_direct(no_proxy: &str, url: &Url) -> bool {
    let address = |host: &str| {
        let ip = host.trim_matches(['[', ']']).parse::<IpAddr>();
        ip.ok().map(|ip| ip.to_canonical())
    };
    let host = url.host_str().unwrap_or_default();
    let (ip, port) = (address(host), url.port_or_known_default());
    let matches = |entry: &str| {
        if let Ok(network) = entry.parse::<IpNet>() {
            return ip.is_some_and(|ip| network.contains(&ip));
        }
        let Ok((name, wanted)) = host_port::split_typed(entry) else {
            return false;
        };
        if wanted.is_some() && wanted != port {
            return false;
        }
        if ip.is_some() {
            return address(name) == ip;
        }
        // `example.com` is the domain and all below it, `.example.com` only those below.
        match name.strip_prefix("*.").or(name.strip_prefix('.')) {
            Some(domain) => host.ends_with(&format!(".{domain}")),
            None => host == name || host.ends_with(&format!(".{name}")),
        }
    };
    let mut entries = no_proxy.split(',').map(str::trim);
    host == "localhost"
        || ip.is_some_and(|ip| ip.is_loopback())
        || entries.any(|entry| entry == "*" || !entry.is_empty() && matches(entry))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_proxy_has_all_of_gos_forms() {
        for (no_proxy, direct, proxied) in [
            ("", "localhost:5000 127.0.0.9 [::1]", "a.test a.test."),
            ("a.test", "a.test b.a.test:1", "ba.test test"),
            (".a.test", "b.a.test", "a.test"),
            ("*.a.test", "b.a.test", "a.test"),
            ("x, a.test:5000 ,", "a.test:5000", "a.test a.test:5001"),
            ("a.test:443", "a.test", "a.test:80"),
            ("10.0.0.0/8", "10.1.2.3:5000", "11.0.0.1 a.test"),
            ("10.0.0.1:5000", "10.0.0.1:5000", "10.0.0.1"),
            (
                "fd00::1,[fd00::2]:5",
                "[fd00::1]:7 [fd00::2]:5",
                "[fd00::2]",
            ),
            (".0.0.1", "", "10.0.0.1"),
            ("a.test,*", "b.test 10.0.0.1", ""),
        ] {
            for (hosts, expected) in [(direct, true), (proxied, false)] {
                for host in hosts.split_whitespace() {
                    let url = format!("https://{host}/v2/").parse().unwrap();
                    assert_eq!(is_direct(no_proxy, &url), expected, "{no_proxy}: {host}");
                }
            }
        }
    }

    #[test]
    fn proxies_have_all_of_gos_forms() {
        for (text, expected) in [
            ("proxy:3128", "http://proxy:3128/"),
            ("me:p%40ss@proxy:3128", "http://me:p%40ss@proxy:3128/"),
            ("HTTPS://proxy/", "https://proxy/"),
            ("socks5://proxy:1080", "socks5h://proxy:1080"),
        ] {
            assert_eq!(parse(text, "HTTP").unwrap().unwrap().as_str(), expected);
        }
        for text in ["ftp://me:secret@proxy", "me:secret@proxy:port"] {
            let error = parse(text, "HTTP").unwrap_err().to_string();
            assert!(error.starts_with("invalid proxy") && !error.contains("secret"));
        }
    }
}
