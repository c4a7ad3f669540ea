//! Reads the tokens of a template: text, delimiters, names and constants.

use std::str::Chars;

use crate::error::Result;

const SPACE: [char; 4] = [' ', '\t', '\r', '\n'];

#[derive(Clone, Copy)]
pub(crate) struct Scanner<'a> {
    source: &'a str,
    pub rest: &'a str,
}

impl<'a> Scanner<'a> {
    pub fn new(source: &'a str) -> Self {
        let rest = source;
        Self { source, rest }
    }

    fn done(&self) -> &'a str {
        &self.source[..self.source.len() - self.rest.len()]
    }

    pub fn line(&self) -> usize {
        1 + self.done().matches('\n').count()
    }

    /// Skips `token` if it comes next.
    pub fn eat(&mut self, token: &str) -> bool {
        let is_next = self.rest.starts_with(token);
        self.rest = self.rest.trim_prefix(token);
        is_next
    }

    fn take_while(&mut self, fits: impl Fn(char) -> bool) -> &'a str {
        let end = self.rest.find(|c| !fits(c)).unwrap_or(self.rest.len());
        let (taken, rest) = self.rest.split_at(end);
        self.rest = rest;
        taken
    }

    /// Reads past the next `end`, and returns what stands before it.
    fn take_until(&mut self, end: &str) -> Option<&'a str> {
        let (taken, rest) = self.rest.split_once(end)?;
        self.rest = rest;
        Some(taken)
    }

    /// Returns whether there was any space.
    pub fn skip_space(&mut self) -> bool {
        !self.take_while(|c| SPACE.contains(&c)).is_empty()
    }

    /// Reads the text before the next action, and the opening delimiter. Returns `None` if no action follows.
    pub fn text(&mut self) -> Option<&'a str> {
        let text = self.take_until("{{")?;
        let after_dash = self.rest.strip_prefix('-');
        let Some(rest) = after_dash.and_then(|rest| rest.strip_prefix(SPACE)) else {
            return Some(text);
        };
        self.rest = rest;
        Some(text.trim_end_matches(SPACE))
    }

    /// Reads the rest of a comment, and the closing delimiter.
    pub fn comment(&mut self) -> Result<()> {
        self.take_until("*/").ok_or("unclosed comment")?;
        let after_space = self.rest.strip_prefix(SPACE).unwrap_or_default();
        if !self.rest.starts_with("}}") && !after_space.starts_with("-}}") {
            return Err("comment ends before closing delimiter".into());
        }
        self.close()
    }

    /// Reads a closing delimiter.
    pub fn close(&mut self) -> Result<()> {
        self.skip_space();
        if self.done().ends_with(SPACE) && self.eat("-}}") {
            self.skip_space();
        } else if !self.eat("}}") {
            return Err(self.unexpected());
        }
        Ok(())
    }

    pub fn is_at_end_of_command(&self) -> bool {
        let mut ends = ["}}", "-}}", "|", ")"].into_iter();
        ends.any(|end| self.rest.starts_with(end))
    }

    pub fn unexpected(&self) -> String {
        match self.rest.chars().next() {
            Some(next) => format!("unexpected {next:?} in action"),
            None => "unclosed action".into(),
        }
    }

    /// Reads a name, which may be empty.
    pub fn name(&mut self) -> Result<&'a str> {
        let name = self.take_while(|c| c.is_alphanumeric() || c == '_');
        let is_ended = self.rest.starts_with(SPACE)
            || self.rest.starts_with(['.', ',', '|', ':', '(', ')'])
            || self.rest.starts_with("}}");
        if !is_ended {
            return Err(self.unexpected());
        }
        Ok(name)
    }

    /// Returns the name that comes next, or nothing, and stays before it.
    pub fn peek_name(&self) -> &'a str {
        let mut ahead = *self;
        ahead.name().unwrap_or_default()
    }

    pub fn integer(&mut self) -> Result<i64> {
        let sign = self.take_while(|c| c == '-' || c == '+');
        let text = self.take_while(|c| c.is_alphanumeric() || c == '_' || c == '.');
        let (radix, digits) = match text.split_at_checked(2) {
            Some(("0x" | "0X", digits)) => (16, digits),
            Some(("0o" | "0O", digits)) => (8, digits),
            Some(("0b" | "0B", digits)) => (2, digits),
            _ if text.starts_with('0') => (8, text),
            _ => (10, text),
        };
        i64::from_str_radix(&format!("{sign}{digits}"), radix)
            .map_err(|_| format!("bad or unsupported number: {sign:.2}{text:.30}"))
    }

    /// Reads a string in quotes or backticks.
    pub fn string(&mut self) -> Result<String> {
        if self.eat("`") {
            let raw = self.take_until("`");
            return Ok(raw
                .ok_or("unterminated raw quoted string")?
                .replace('\r', ""));
        }
        if !self.eat("\"") {
            return Err(self.unexpected());
        }
        let mut bytes = Vec::new();
        let mut characters = self.rest.chars();
        loop {
            match characters.next() {
                None | Some('\n') => return Err("unterminated quoted string".into()),
                Some('"') => break,
                Some('\\') => bytes.extend(escape(&mut characters).ok_or("invalid escape")?),
                Some(plain) => bytes.extend(plain.encode_utf8(&mut [0; 4]).bytes()),
            }
        }
        self.rest = characters.as_str();
        String::from_utf8(bytes).map_err(|_| "strings that are not UTF-8 are not supported".into())
    }
}

/// Reads what follows a backslash, and returns the bytes that it stands for.
fn escape(characters: &mut Chars<'_>) -> Option<Vec<u8>> {
    let first = characters.next()?;
    let mut number = |start: u32, digits: usize, radix: u32| {
        (0..digits).try_fold(start, |sum, _| {
            Some(sum * radix + characters.next()?.to_digit(radix)?)
        })
    };
    let character = |code| Some(char::from_u32(code)?.to_string().into_bytes());
    let byte = match first {
        'a' => 7,
        'b' => 8,
        't' => 9,
        'n' => 10,
        'v' => 11,
        'f' => 12,
        'r' => 13,
        '\\' | '"' => u32::from(first),
        'x' => number(0, 2, 16)?,
        'u' => return character(number(0, 4, 16)?),
        'U' => return character(number(0, 8, 16)?),
        _ => number(first.to_digit(8)?, 2, 8)?,
    };
    Some(vec![byte.try_into().ok()?])
}
