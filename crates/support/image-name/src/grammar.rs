//! The syntax of a name that begins with its registry.

use engine_types::id::is_hex;

const MAX_PATH: usize = 255;
const MAX_TAG: usize = 128;

/// Cuts a name into repository, tag and digest.
pub(crate) fn parts(name: &str) -> (&str, Option<&str>, Option<&str>) {
    let (rest, digest) = match name.split_once('@') {
        Some((rest, digest)) => (rest, Some(digest)),
        None => (name, None),
    };
    match rest.rsplit_once(':') {
        // A colon before the last slash begins a registry's port.
        Some((repository, tag)) if !tag.contains('/') => (repository, Some(tag), digest),
        _ => (rest, None, digest),
    }
}

/// Checks a canonical name. The order of the checks decides which of Docker's errors a client sees.
pub(crate) fn check(name: &str) -> Result<(), String> {
    let (_, rest) = name.split_once('/').unwrap_or_default();
    let before_tag = rest.split(':').next().unwrap_or_default();
    if has_capitals(before_tag) {
        return Err(format!(
            "invalid reference format: repository name ({before_tag}) must be lowercase"
        ));
    }
    let Some(path) = path(name) else {
        if path(&name.to_lowercase()).is_some() {
            return Err("repository name must be lowercase".into());
        }
        return Err("invalid reference format".into());
    };
    if path.len() > MAX_PATH {
        return Err(format!(
            "repository name must not be more than {MAX_PATH} characters"
        ));
    }
    let (_, _, digest) = parts(name);
    Ok(digest.map_or(Ok(()), check_digest)?)
}

/// Returns the repository without its registry, if the whole name has the right syntax.
fn path(name: &str) -> Option<&str> {
    let (repository, tag, digest) = parts(name);
    let path = match repository.split_once('/') {
        Some((first, path)) if is_domain(first) => path,
        _ => repository,
    };
    let is_valid =
        path.split('/').all(is_component) && tag.is_none_or(is_tag) && digest.is_none_or(is_digest);
    is_valid.then_some(path)
}

pub(crate) fn has_capitals(text: &str) -> bool {
    text.chars().any(|c| !c.to_lowercase().eq([c]))
}

/// Whether `text` has at least one character, and only `allowed` ones.
fn consists_of(text: &str, allowed: impl Fn(char) -> bool) -> bool {
    !text.is_empty() && text.chars().all(allowed)
}

/// A DNS name or an IPv6 address in brackets, with an optional port. The grammar limits the characters, not the numbers.
fn is_domain(domain: &str) -> bool {
    let host = match domain.rsplit_once(':') {
        Some((host, port)) if consists_of(port, |c| c.is_ascii_digit()) => host,
        _ => domain,
    };
    match host.strip_circumfix('[', ']') {
        Some(address) => consists_of(address, |c| c.is_ascii_hexdigit() || c == ':'),
        None => host.split('.').all(is_label),
    }
}

fn is_label(label: &str) -> bool {
    consists_of(label, |c| c.is_ascii_alphanumeric() || c == '-')
        && !label.starts_with('-')
        && !label.ends_with('-')
}

/// Lower-case letters and digits, separated by `.`, `_`, `__` or dashes.
fn is_component(component: &str) -> bool {
    let is_plain = |c: char| c.is_ascii_lowercase() || c.is_ascii_digit();
    let is_separator =
        |text: &str| matches!(text, "." | "_" | "__") || text.chars().all(|c| c == '-');
    component.starts_with(is_plain)
        && component.ends_with(is_plain)
        && component.split(is_plain).all(is_separator)
}

pub(crate) fn is_tag(tag: &str) -> bool {
    consists_of(tag, |c| c.is_ascii_alphanumeric() || "_.-".contains(c))
        && !tag.starts_with(['.', '-'])
        && tag.len() <= MAX_TAG
}

/// Any algorithm, and at least 128 bits.
fn is_digest(digest: &str) -> bool {
    let (algorithm, hex) = digest.split_once(':').unwrap_or_default();
    let is_word = |word: &str| {
        word.starts_with(|c: char| c.is_ascii_alphabetic())
            && word.chars().all(|c| c.is_ascii_alphanumeric())
    };
    algorithm.split(['-', '_', '+', '.']).all(is_word)
        && hex.len() >= 32
        && hex.chars().all(|c| c.is_ascii_hexdigit())
}

/// Checks that a digest has one of the algorithms that Docker knows, and fits it.
pub(crate) fn check_digest(digest: &str) -> Result<(), &'static str> {
    let (algorithm, hex) = digest.split_once(':').unwrap_or_default();
    let digits = match algorithm {
        "sha256" => 64,
        "sha384" => 96,
        "sha512" => 128,
        _ => return Err("unsupported digest algorithm"),
    };
    if hex.len() != digits {
        return Err("invalid checksum digest length");
    }
    if !is_hex(hex) {
        return Err("invalid checksum digest format");
    }
    Ok(())
}
