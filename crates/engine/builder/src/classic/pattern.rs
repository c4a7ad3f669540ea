//! The wildcards of `COPY`, which are those of Go's `filepath.Match`, and those of `.dockerignore`, which adds `**`.

use std::iter::Peekable;
use std::ops::RangeInclusive;
use std::path::Path;
use std::str::Chars;

use engine::toolkit::files::absolute;
use engine_types::{Error, Result};

/// The limit for all patterns of a `.dockerignore`, in bytes. Each file is compared with each of them.
const MAX_IGNORE_FILE: usize = 64 << 10;

pub(super) struct Pattern(Vec<Token>);

enum Token {
    Char(char),
    /// Whether it is negated, and its members. `?` is the negation of none.
    Class(bool, Vec<RangeInclusive<char>>),
    /// `*`
    Name,
    /// `**/`
    Folders,
    /// `**` at the end, or at the start before plain text
    Rest,
}

impl Pattern {
    pub fn of_name(text: &str) -> Result<Self> {
        Self::parse(text, false)
    }

    fn parse(text: &str, has_double_star: bool) -> Result<Self> {
        let invalid = || Error::invalid(format!("syntax error in pattern {text:?}"));
        let mut chars = text.chars().peekable();
        let mut tokens = Vec::new();
        while let Some(c) = chars.next() {
            tokens.push(match c {
                '*' if has_double_star && chars.next_if_eq(&'*').is_some() => {
                    let has_slash = chars.next_if_eq(&'/').is_some();
                    let is_plain = !chars.clone().any(|c| "*?[]\\".contains(c));
                    let is_suffix = tokens.is_empty() && !has_slash && is_plain;
                    if is_suffix || chars.peek().is_none() {
                        Token::Rest
                    } else {
                        Token::Folders
                    }
                }
                '*' => Token::Name,
                '?' => Token::Class(true, Vec::new()),
                '[' => class(&mut chars).ok_or_else(invalid)?,
                '\\' => Token::Char(chars.next().ok_or_else(invalid)?),
                c => Token::Char(c),
            });
        }
        Ok(Self(tokens))
    }

    /// Whether it matches the path, or a folder above it.
    pub fn covers(&self, path: &str) -> bool {
        if let Some(Token::Char(first)) = self.0.first()
            && !path.starts_with(*first)
        {
            return false;
        }
        let text = Vec::from_iter(path.chars());
        // For each length, whether the tokens so far match that beginning of the text.
        let mut reached = vec![false; text.len() + 1];
        reached[0] = true;
        for token in &self.0 {
            token.advance(&text, &mut reached);
            if !reached.contains(&true) {
                return false;
            }
        }
        (0..=text.len()).any(|end| reached[end] && matches!(text.get(end), None | Some('/')))
    }
}

impl Token {
    fn advance(&self, text: &[char], reached: &mut [bool]) {
        // Whether the last place was reached before this token, and whether any place was.
        let mut was_last = reached[0];
        let mut was_any = reached[0];
        reached[0] &= !matches!(self, Self::Char(_) | Self::Class(..));
        for (at, &c) in text.iter().enumerate() {
            let was = reached[at + 1];
            reached[at + 1] = match self {
                Self::Char(own) => was_last && c == *own,
                Self::Class(is_negated, members) => {
                    was_last
                        && c != '/'
                        && members.iter().any(|range| range.contains(&c)) != *is_negated
                }
                Self::Name => was || (reached[at] && c != '/'),
                Self::Folders => was || (was_any && c == '/'),
                Self::Rest => was || was_any,
            };
            was_last = was;
            was_any |= was;
        }
    }
}

/// Reads what follows a `[`.
fn class(chars: &mut Peekable<Chars<'_>>) -> Option<Token> {
    let member = |chars: &mut Peekable<Chars<'_>>| match chars.next()? {
        '-' | ']' => None,
        '\\' => chars.next(),
        c => Some(c),
    };
    let is_negated = chars.next_if_eq(&'^').is_some();
    let mut members = Vec::new();
    while members.is_empty() || chars.next_if_eq(&']').is_none() {
        let first = member(chars)?;
        let last = match chars.next_if_eq(&'-') {
            Some(_) => member(chars)?,
            None => first,
        };
        members.push(first..=last);
    }
    Some(Token::Class(is_negated, members))
}

/// The patterns of a `.dockerignore`, each with whether it is an exception.
pub(super) struct Ignored(Vec<(Pattern, bool)>);

impl Ignored {
    pub fn parse(text: &str) -> Result<Self> {
        let lines = text
            .lines()
            .filter(|line| !line.starts_with('#'))
            .map(str::trim);
        let lines = Vec::from_iter(lines.filter(|line| !line.is_empty()));
        if lines.iter().map(|line| line.len()).sum::<usize>() > MAX_IGNORE_FILE {
            return Err(Error::invalid(format!(
                ".dockerignore has more than {MAX_IGNORE_FILE} bytes of patterns"
            )));
        }
        let mut patterns = Vec::new();
        for line in lines {
            let text = line.trim_prefix('!').trim();
            // Such a path names nothing in the context.
            if text.starts_with("../") {
                continue;
            }
            let path = absolute(Path::new(text));
            let pattern = Pattern::parse(&path.to_string_lossy()[1..], true)?;
            patterns.push((pattern, line.starts_with('!')));
        }
        Ok(Self(patterns))
    }

    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// The last pattern that matches decides.
    pub fn has(&self, path: &Path) -> bool {
        let path = path.to_string_lossy();
        let last = self.0.iter().rfind(|(pattern, _)| pattern.covers(&path));
        last.is_some_and(|(_, is_exception)| !is_exception)
    }
}

#[test]
fn patterns_ignore_what_dockers_do() {
    for (patterns, ignored, kept) in [
        ("*.md", "a.md .md a.md/b", "docs/a.md a.mdx"),
        ("**/*.md", "a.md docs/deep/a.md", "a.txt"),
        (
            "/docs/\n!docs/keep*",
            "docs docs/a docs/x/keep",
            "docs/keep.md docs/keeps/a mydocs",
        ),
        ("*\n!**.go", "a a.txt", "main.go src/main.go"),
        ("a/**", "a/b a/b/c", "a ab/c"),
        ("a/**/z", "a/z a/b/c/z", "a/bz"),
        ("?.[a-c^]\n[^a]x", "x.b x.^ bx", "xy.b x.d ax"),
        ("# *\n\\*\n.\n../a", "*", "a # .a"),
        ("*\n!src\nsrc/*.o", "a src/a.o", "src/a.c src/x/a.o"),
    ] {
        let parsed = Ignored::parse(patterns).unwrap();
        for (paths, expected) in [(ignored, true), (kept, false)] {
            for path in paths.split(' ') {
                assert_eq!(parsed.has(Path::new(path)), expected, "{patterns:?} {path}");
            }
        }
    }
    assert!(Ignored::parse("[a").is_err());
}
