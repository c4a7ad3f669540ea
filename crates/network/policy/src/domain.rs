//! Patterns of DNS names in rules: `api.example.com`, `*.example.org` and `*`.

use crate::identity::id;

/// Whether a word of a rule is meant as a pattern, and not as an address or a keyword.
pub(crate) fn looks_like_domain(word: &str) -> bool {
    let host = word.split('/').next().unwrap_or_default();
    let top = host.trim_end_matches('.').rsplit_once('.');
    word.contains('*')
        || word.contains("://")
        || top.is_some_and(|(_, top)| top.starts_with(char::is_alphabetic))
}

/// Checks a pattern, and returns it in lower case and without a final dot.
pub(crate) fn parse_domain(word: &str) -> Result<String, String> {
    if word == "*" {
        return Ok(word.into());
    }
    let pattern = word.trim_suffix('.').to_ascii_lowercase();
    let name = pattern.trim_prefix("*.");
    let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || b"-_".contains(&byte);
    let is_label = |label: &str| (1..=63).contains(&label.len()) && label.bytes().all(is_allowed);
    let top = name.rsplit('.').next().unwrap_or_default();
    let problem = if name.contains([':', '/']) {
        "write the name alone, and ports after \"on\""
    } else if name.contains('*') {
        "a * can only be the whole first part, as in *.example.org"
    } else if !name.is_ascii() {
        "write its ASCII form, with xn--"
    } else if name.len() > 253 || !name.split('.').all(is_label) {
        "want at most 253 characters, in parts of 1 to 63 letters, digits, - and _"
    } else if top.len() < 2 || !top.starts_with(char::is_alphabetic) {
        "its last part is no top-level domain"
    } else {
        return Ok(pattern);
    };
    Err(format!("{word:?} is no DNS name: {problem}"))
}

/// Lists all patterns that match a name, which is in lower case and has no final dot.
pub fn patterns_of(name: &str) -> impl Iterator<Item = String> {
    let parents = name
        .match_indices('.')
        .map(|(dot, _)| format!("*{}", &name[dot..]));
    std::iter::once(name.to_owned())
        .chain(parents)
        .chain(["*".to_owned()])
}

/// Returns the number by which the policy filter knows a pattern.
pub(crate) fn pattern_id(pattern: &str) -> u64 {
    id(&["domain", pattern])
}
