//! Go's regular expressions (RE2).
//!
//! The crate `regex` reads almost the same syntax, but gives some texts another meaning: `\<`, `[a&&b]`, `[[a]]`, `a{1, 2}`, or
//! `\d` outside ASCII. So each expression is rewritten first. Unicode classes (`\pL`) and octal escapes are refused.

use regex::{RegexSet, RegexSetBuilder};

use crate::{Error, Result};

/// Limit for the memory of the compiled expressions, in bytes.
const SIZE_LIMIT: usize = 4 << 20;
/// Limit for the bytes of all expressions together.
const MAX_LENGTH: usize = 64 << 10;
const POSIX_CLASSES: [&str; 14] = [
    "alnum", "alpha", "ascii", "blank", "cntrl", "digit", "graph", "lower", "print", "punct",
    "space", "upper", "word", "xdigit",
];

/// Compiles expressions. The set matches a text if one of them matches a part of it.
pub fn regexps(patterns: &[impl AsRef<str>]) -> Result<RegexSet> {
    let invalid = |why: String| Error::invalid(format!("invalid regular expression: {why}"));
    let length: usize = patterns.iter().map(|pattern| pattern.as_ref().len()).sum();
    if length > MAX_LENGTH {
        return Err(invalid(format!("longer than {MAX_LENGTH} bytes")));
    }
    let mut rewritten = Vec::new();
    for pattern in patterns {
        let pattern = pattern.as_ref();
        rewritten.push(rewrite(pattern).map_err(|why| invalid(format!("{why} in `{pattern}`")))?);
    }
    let set = RegexSetBuilder::new(rewritten)
        .size_limit(SIZE_LIMIT)
        .build();
    set.map_err(|error| invalid(error.to_string()))
}

fn rewrite(mut rest: &str) -> Result<String, &'static str> {
    let mut rewritten = String::new();
    let mut follows_repetition = false;
    while !rest.is_empty() {
        if let Some(operator) = repetition(&mut rest) {
            if follows_repetition {
                return Err("nested repetition");
            }
            rewritten += operator;
            follows_repetition = true;
        } else {
            rewritten += &atom(&mut rest)?;
            follows_repetition = false;
        }
    }
    Ok(rewritten)
}

/// Takes `*`, `+`, `?` or `{2,3}`, with the `?` that makes it lazy.
fn repetition<'a>(rest: &mut &'a str) -> Option<&'a str> {
    let mut length = 1;
    if let Some(counted) = rest.strip_prefix('{') {
        let digits = counted.trim_start_matches(|c: char| c.is_ascii_digit() || c == ',');
        let counts = &counted[..counted.len() - digits.len()];
        let (least, most) = counts.split_once(',').unwrap_or((counts, ""));
        let is_count = |text: &str| text.parse::<u64>().is_ok_and(|n| n.to_string() == text);
        if !digits.starts_with('}') || !is_count(least) || !(most.is_empty() || is_count(most)) {
            return None;
        }
        length = counts.len() + 2;
    } else if !rest.starts_with(['*', '+', '?']) {
        return None;
    }
    length += usize::from(rest[length..].starts_with('?'));
    Some(take(rest, length))
}

fn atom(rest: &mut &str) -> Result<String, &'static str> {
    if skip(rest, r"\Q") {
        let (quoted, after) = rest.split_once(r"\E").unwrap_or((rest, ""));
        *rest = after;
        return Ok(regex::escape(quoted));
    }
    if skip(rest, "(?") {
        let length = rest.find([')', ':', '<']).ok_or("unclosed group")?;
        let flags = &rest[..length];
        if flags != "P" && !flags.chars().all(|flag| "imsU-".contains(flag)) {
            return Err("unknown flag");
        }
        return Ok(format!("(?{}", take(rest, length + 1)));
    }
    if skip(rest, "[") {
        return class(rest);
    }
    if rest.starts_with(r"\b") || rest.starts_with(r"\B") {
        return Ok(format!("(?-u:{})", take(rest, 2)));
    }
    if rest.starts_with(r"\A") || rest.starts_with(r"\z") {
        return Ok(take(rest, 2).to_owned());
    }
    if rest.starts_with(['.', '^', '$', '|', '(', ')']) {
        return Ok(take(rest, 1).to_owned());
    }
    perl_class(rest).map_or_else(|| character(rest), Ok)
}

/// Takes what follows a `[`.
fn class(rest: &mut &str) -> Result<String, &'static str> {
    let mut class = String::from(if skip(rest, "^") { "[^" } else { "[" });
    // The first member may be a `]`.
    loop {
        if let Some(named) = rest.strip_prefix("[:")
            && let Some((name, _)) = named.split_once(":]")
        {
            if !POSIX_CLASSES.contains(&name.trim_prefix('^')) {
                return Err("unknown character class");
            }
            class += take(rest, name.len() + 4);
        } else if let Some(perl) = perl_class(rest) {
            class += &perl;
        } else {
            class += &character(rest)?;
            if !rest.starts_with("-]") && skip(rest, "-") {
                class += "-";
                class += &character(rest)?;
            }
        }
        if skip(rest, "]") {
            return Ok(class + "]");
        }
    }
}

fn perl_class(rest: &mut &str) -> Option<String> {
    let class = match rest.get(..2)? {
        r"\d" => "[0-9]",
        r"\D" => "[^0-9]",
        r"\s" => r"[\t\n\f\r ]",
        r"\S" => r"[^\t\n\f\r ]",
        r"\w" => "[[:word:]]",
        r"\W" => "[^[:word:]]",
        _ => return None,
    };
    take(rest, 2);
    Some(class.to_owned())
}

/// Takes one character, which may be escaped.
fn character(rest: &mut &str) -> Result<String, &'static str> {
    let is_escaped = skip(rest, r"\");
    let character = rest.chars().next().ok_or("unexpected end")?;
    let text = take(rest, character.len_utf8());
    if !is_escaped || (character.is_ascii() && !character.is_ascii_alphanumeric()) {
        return Ok(regex::escape(text));
    }
    if "afnrtv".contains(character) {
        return Ok(format!(r"\{character}"));
    }
    let digits = match rest.strip_prefix('{') {
        Some(_) => rest.split_inclusive('}').next(),
        None => rest.get(..2),
    };
    match digits {
        Some(digits) if character == 'x' => Ok(format!(r"\x{}", take(rest, digits.len()))),
        _ => Err("unsupported escape"),
    }
}

fn skip(rest: &mut &str, prefix: &str) -> bool {
    let has_prefix = rest.starts_with(prefix);
    *rest = rest.trim_prefix(prefix);
    has_prefix
}

fn take<'a>(rest: &mut &'a str, length: usize) -> &'a str {
    let (taken, after) = rest.split_at(length);
    *rest = after;
    taken
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn long_expressions_are_refused() {
        let half = "a".repeat(MAX_LENGTH / 2);
        assert!(regexps(&[&half, &half]).is_ok());
        let error = regexps(&[half.as_str(), &half, "a"]).unwrap_err();
        assert!(error.message.contains("longer than"), "{error}");
    }

    #[test]
    fn expressions_mean_what_they_mean_in_go() {
        for (pattern, matched, missed) in [
            ("^web-[0-9]+$", "web-12", "web-x"),
            ("a|b", "b", "c"),
            ("(?i)^WEB", "web", "aweb"),
            (r"^(?P<n>a){2,3}?$", "aa", "a"),
            (r"\<a", "<a", "a"),
            ("[a&&b]", "&", "c"),
            ("[+--]", ",", "a"),
            ("[[a]]", "a]", "a"),
            ("[]a-]", "-", "b"),
            ("[[:digit:]x]", "1", "d"),
            ("a{1, 2}", "a{1, 2}", "a"),
            ("a{01}", "a{01}", "a"),
            (r"\d", "1", "٣"),
            (r"^[^\w]$", "é", "e"),
            (r"\ba", "éa", "ba"),
            (r"\Qa.\E+", "a..", "ab"),
            (r"\x41\x{42}", "AB", "ab"),
        ] {
            let set = regexps(&[pattern]).unwrap();
            assert!(set.is_match(matched) && !set.is_match(missed), "{pattern}");
        }
    }

    #[test]
    fn invalid_unknown_and_huge_expressions_are_refused() {
        let refused = r"*a a** a{2}{2} (a [a [b-a] [[:no:]] (?x)a \ \pL \1 ((a{999}){999}){999}";
        for pattern in refused.split(' ') {
            assert!(regexps(&[pattern]).is_err(), "{pattern}");
        }
    }

    proptest::proptest! {
        #[test]
        fn quoted_text_matches_itself(text in r"[\[\](){}\\|^$*+?:,<&~xé0-2-]{0,12}") {
            let _ = regexps(&[&text]);
            let quoted = format!("^{}$", regex::escape(&text));
            proptest::prop_assert!(regexps(&[quoted]).unwrap().is_match(&text));
        }
    }
}
