//! `docker run --link`: the text `container:alias`.

use engine_types::{Error, Result};

use super::record::{NetworkMode, Record};

/// Splits a link into the other container and the alias. Without an alias, the container's name is the alias.
pub fn parse(link: &str) -> Result<(&str, &str)> {
    let (child, alias) = link.split_once(':').unwrap_or((link, link));
    let (child, alias) = (child.trim_start_matches('/'), base(alias));
    match child.is_empty() || alias.is_empty() || alias.contains(':') {
        true => Err(Error::invalid(format!("bad format for links: {link}"))),
        false => Ok((child, alias)),
    }
}

/// The alias in Docker's long form `/parent/alias`.
fn base(alias: &str) -> &str {
    alias.rsplit_once('/').map_or(alias, |(_, base)| base)
}

/// The links of a container on the default bridge. On other networks, links are plain DNS names, which `cnm` resolves.
pub(crate) fn legacy(record: &Record) -> &[String] {
    match record.network_mode() {
        NetworkMode::Network("bridge") => record.host_config.links.as_deref().unwrap_or_default(),
        _ => &[],
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn links_have_a_container_and_an_alias() {
        assert_eq!(parse("db:alias").unwrap(), ("db", "alias"));
        assert_eq!(parse("db").unwrap(), ("db", "db"));
        assert_eq!(parse("/db:/web/alias").unwrap(), ("db", "alias"));
        for bad in ["", ":a", "a:", "a:b:c"] {
            assert!(parse(bad).is_err(), "{bad}");
        }
    }
}
