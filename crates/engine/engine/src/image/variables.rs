//! Reads the words of Dockerfile instructions as a shell does: with quotes, backslashes and variables.

use std::collections::BTreeMap;
use std::iter::Peekable;
use std::str::Chars;

use engine_types::{Error, Result};
use regex::Regex;

/// Limit for the bytes that are read and written to replace variables. Each `ARG` or `ENV` can double a text.
pub const EXPANSION_LIMIT: usize = 16 << 20;
/// Limit for `${a:-${b:-…}}`.
const MAX_DEPTH: usize = 32;
/// Compiling a pattern takes as long as reading this many bytes.
const PATTERN_COST: usize = 4 << 10;

pub type Variables = BTreeMap<String, String>;

/// Splits a text at the spaces outside quotes. The words keep their quotes and backslashes.
pub fn split_words(text: &str) -> impl Iterator<Item = &str> {
    let mut quote = None;
    let mut is_escaped = false;
    let is_separator = move |c: char| {
        match (c, quote) {
            _ if is_escaped => is_escaped = false,
            ('\\', None | Some('"')) => is_escaped = true,
            ('"' | '\'', None) => quote = Some(c),
            (_, Some(open)) if c == open => quote = None,
            _ => return quote.is_none() && c.is_whitespace(),
        }
        false
    };
    text.split(is_separator).filter(|word| !word.is_empty())
}

/// Replaces variables, and removes quotes and backslashes. Takes its cost from `room`.
pub fn expand(text: &str, variables: &Variables, room: &mut usize) -> Result<String> {
    let mut reader = Reader {
        chars: text.chars().peekable(),
        variables,
        room,
        depth: 0,
    };
    let failed = |why| Error::invalid(format!("failed to process {text:?}: {why}"));
    reader.word(None, false).map_err(failed)
}

struct Reader<'a> {
    chars: Peekable<Chars<'a>>,
    variables: &'a Variables,
    room: &'a mut usize,
    depth: usize,
}

impl Reader<'_> {
    /// Reads up to `end`, or without one to the end of the text. `is_pattern`: the word belongs to `#`, `%` or `/`.
    fn word(&mut self, end: Option<char>, is_pattern: bool) -> Result<String, String> {
        let mut word = String::new();
        let mut quote = None;
        while let Some(c) = self.chars.next() {
            match (c, quote) {
                (_, None) if Some(c) == end => return Ok(word),
                ('\\', _) if is_pattern => return Err("a pattern has a backslash".into()),
                ('\\', None) => word.extend(self.chars.next()),
                ('\\', Some('"')) => {
                    let escaped = self.chars.next_if(|next| matches!(next, '"' | '$' | '\\'));
                    word.push(escaped.unwrap_or(c));
                }
                ('$', None | Some('"')) => {
                    let value = self.substitution()?;
                    self.spend(value.len())?;
                    word += &value;
                }
                ('"' | '\'', None) => quote = Some(c),
                (_, Some(open)) if c == open => quote = None,
                _ => word.push(c),
            }
        }
        match quote.or(end) {
            Some(missing) => Err(format!("missing {missing}")),
            None => Ok(word),
        }
    }

    /// Reads what follows a `$`.
    fn substitution(&mut self) -> Result<String, String> {
        let has_braces = self.skip('{');
        let name = self.name();
        let value = self.variables.get(&name).map(String::as_str);
        if name.is_empty() && has_braces {
            return Err("bad substitution".into());
        }
        if name.is_empty() {
            return Ok("$".to_owned());
        }
        if !has_braces || self.skip('}') {
            return Ok(value.unwrap_or_default().to_owned());
        }
        if self.depth == MAX_DEPTH {
            return Err(format!("more than {MAX_DEPTH} nested variables"));
        }
        self.depth += 1;
        let modified = self.modify(&name, value);
        self.depth -= 1;
        modified
    }

    fn name(&mut self) -> String {
        if let Some(special) = self.chars.next_if(|c| "@*#?-$!".contains(*c)) {
            return special.to_string();
        }
        let is_number = self.chars.peek().is_some_and(char::is_ascii_digit);
        let is_part =
            |c: &char| c.is_ascii_digit() || (!is_number && (c.is_alphabetic() || *c == '_'));
        std::iter::from_fn(|| self.chars.next_if(is_part)).collect()
    }

    /// Reads and applies what follows the name in `${name:-word}`.
    fn modify(&mut self, name: &str, value: Option<&str>) -> Result<String, String> {
        let has_colon = self.skip(':');
        let value = value.filter(|value| !(has_colon && value.is_empty()));
        let modifier = self.chars.next().ok_or("missing }")?;
        if !has_colon && matches!(modifier, '#' | '%' | '/') {
            return self.replace(modifier, value.unwrap_or_default());
        }
        let word = self.word(Some('}'), false)?;
        match (modifier, value) {
            ('-' | '?', Some(value)) => Ok(value.to_owned()),
            ('-', None) | ('+', Some(_)) => Ok(word),
            ('+', None) => Ok(String::new()),
            ('?', None) if word.is_empty() => Err(format!("{name}: needs a value")),
            ('?', None) => Err(format!("{name}: {word}")),
            _ => Err(format!("unsupported modifier ({modifier})")),
        }
    }

    /// Removes a prefix (`#`) or a suffix (`%`), or replaces a part (`/`). Doubled, they take the longest match, or all matches.
    fn replace(&mut self, modifier: char, value: &str) -> Result<String, String> {
        let is_doubled = self.skip(modifier);
        let pattern = self.word(Some(if modifier == '/' { '/' } else { '}' }), true)?;
        let mut replacement = String::new();
        if modifier == '/' {
            replacement = self.word(Some('}'), true)?;
        }
        // Docker would read these as its own syntax, even in quotes or from a variable.
        if pattern.starts_with(modifier) || pattern.contains('\\') || replacement.contains('$') {
            return Err("unsupported character in a pattern or its replacement".into());
        }
        self.spend(PATTERN_COST + (value.len() + 1) * (pattern.len() + replacement.len() + 1))?;
        let greedy = regex::escape(&pattern)
            .replace(r"\*", ".*")
            .replace(r"\?", ".");
        let (expression, replacement) = match (modifier, is_doubled) {
            ('#', false) => (format!("^{}", greedy.replace(".*", ".*?")), ""),
            ('#', true) => (format!("^{greedy}"), ""),
            ('%', false) => (format!("^(.*){greedy}$"), "$1"),
            ('%', true) => (format!("{greedy}$"), ""),
            _ => (greedy, replacement.as_str()),
        };
        let expression = Regex::new(&expression).map_err(|error| error.to_string())?;
        if modifier == '/' && is_doubled {
            return Ok(expression.replace_all(value, replacement).into_owned());
        }
        Ok(expression.replace(value, replacement).into_owned())
    }

    fn skip(&mut self, c: char) -> bool {
        self.chars.next_if_eq(&c).is_some()
    }

    fn spend(&mut self, cost: usize) -> Result<(), String> {
        let left = self.room.checked_sub(cost);
        *self.room = left.ok_or("the variables in the instructions grow too large")?;
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn expanded(text: &str) -> Result<String> {
        let variables = [("A", "x"), ("E", ""), ("V", "v1.2.3")];
        let variables = variables.map(|(name, value)| (name.to_owned(), value.to_owned()));
        let mut room = EXPANSION_LIMIT;
        expand(text, &variables.into(), &mut room)
    }

    #[test]
    fn variables_are_replaced() {
        for (text, expected) in [
            ("$A-1 ${A}y 5$", "x-1 xy 5$"),
            ("${B:-z${A}}", "zx"),
            ("${A:+q}${B:+q}${E:+q}${E+r}", "qr"),
            ("${B-b}${E-e}${E:-f}${A:?}", "bfx"),
            (r#""$A\$A\n"'$A'\$A"#, r"x$A\n$A$A"),
            ("$1A$$A", "AA"),
            ("${V#v} ${V#*.} ${V##*.}", "1.2.3 2.3 3"),
            ("${V%.*} ${V%%.*} ${V%x}", "v1.2 v1 v1.2.3"),
            ("${V/./-} ${V//.?/$A}", "v1-2.3 v1xx"),
        ] {
            assert_eq!(expanded(text).unwrap(), expected, "{text}");
        }
    }

    #[test]
    fn what_is_malformed_or_unknown_is_refused() {
        let nested = "${B:-".repeat(100_000);
        let refused = r#"${A ${} ${A:1} ${A^^} ${B?} ${E:?no} ${V/a} ${V#\*} "a"#;
        for text in refused.split(' ').chain([nested.as_str()]) {
            assert!(expanded(text).is_err(), "{text}");
        }
    }

    #[test]
    fn words_end_at_spaces_outside_quotes() {
        let words = Vec::from_iter(split_words(r#"a="1 \" 2"  b='\' c\ d"#));
        assert_eq!(words, [r#"a="1 \" 2""#, r"b='\'", r"c\ d"]);
    }

    proptest::proptest! {
        #[test]
        fn single_quotes_keep_any_text(text in r#"[$\{\}AV:#%/*?+\\"é-]{0,16}"#) {
            let _ = expanded(&text);
            proptest::prop_assert_eq!(expanded(&format!("'{text}'")), Ok(text));
        }
    }
}
