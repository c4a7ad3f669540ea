//! The options about registries.

use std::str::FromStr;

use anyhow::{Result, anyhow, bail};
use engine::Transfers;

use super::options::Options;
use super::proxies;

pub fn registries(options: &Options, warnings: &mut Vec<String>) -> Result<registry::Settings> {
    let mut settings = registry::Settings {
        proxies: proxies::read(options),
        ..registry::Settings::default()
    };
    for url in options.list("registry-mirrors") {
        settings.mirrors.push(mirror(&url)?);
    }
    // As in dockerd, even an empty list replaces the default.
    if options.is_set("insecure-registries") {
        settings.insecure.clear();
    }
    for entry in options.list("insecure-registries") {
        settings.insecure.push(insecure_registry(&entry, warnings)?);
    }
    Ok(settings)
}

/// Splits a URL of HTTP or HTTPS into the scheme and the rest, without a slash at its end.
fn split_scheme(url: &str) -> Option<(&'static str, &str)> {
    let (scheme, rest) = url.split_once("://")?;
    let mut known = ["http", "https"].into_iter();
    let scheme = known.find(|known| known.eq_ignore_ascii_case(scheme))?;
    Some((scheme, rest.trim_end_matches('/')))
}

fn mirror(url: &str) -> Result<String> {
    let Some((scheme, rest)) = split_scheme(url) else {
        let url = proxies::mask_credentials(url);
        bail!("invalid mirror: {url:?} must begin with http:// or https://");
    };
    Ok(format!("{scheme}://{rest}/"))
}

fn insecure_registry(entry: &str, warnings: &mut Vec<String>) -> Result<String> {
    let shown = proxies::mask_credentials(entry);
    if let Some((scheme, host)) = split_scheme(entry) {
        warnings.push(format!(
            "insecure registry {shown} should not contain '{scheme}://': it counts for both HTTP and HTTPS"
        ));
        return Ok(host.into());
    }
    if entry.contains("://") {
        bail!("insecure registry {shown} should not contain '://'");
    }
    Ok(entry.into())
}

/// As in dockerd, zero downloads or uploads at once means any number, and zero attempts the default.
pub fn transfers(options: &Options) -> Result<Transfers> {
    let default = Transfers::default();
    let at_once = |key, default| match number(options, key)? {
        Some(0) => anyhow::Ok(usize::MAX),
        number => Ok(number.unwrap_or(default)),
    };
    Ok(Transfers {
        downloads: at_once("max-concurrent-downloads", default.downloads)?,
        uploads: at_once("max-concurrent-uploads", default.uploads)?,
        download_attempts: match number(options, "max-download-attempts")? {
            None | Some(0) => default.download_attempts,
            Some(attempts) => attempts,
        },
    })
}

fn number<T: FromStr>(options: &Options, key: &str) -> Result<Option<T>> {
    let Some(text) = options.value(key) else {
        return Ok(None);
    };
    let invalid = |_| anyhow!("invalid {}: {text}", key.replace('-', " "));
    text.parse().map(Some).map_err(invalid)
}
