//! Go's `printf`, for these formats. Each takes a width, and the flags `-` and `0`.
//!
//! | verb | value |
//! |---|---|
//! | `%s`, `%v` | a string, with an optional precision; without a width, also a list or map |
//! | `%q`, `%x` | a string |
//! | `%d`, `%v`, `%x`, `%X`, `%o`, `%b` | an integer |
//! | `%t`, `%v` | a boolean |
//!
//! Where Go would print a complaint such as `%!d(string=1)`, this fails.

use crate::error::Result;
use crate::output::{Output, written};
use crate::value::Value::{self, Bool, Int, List, Map, Text};

pub(crate) fn printf(format: &str, values: &[Value]) -> Result<String> {
    written(|output| {
        let mut values = values.iter();
        let mut rest = format;
        while let Some((text, after)) = rest.split_once('%') {
            output.push(text)?;
            if let Some(after) = after.strip_prefix('%') {
                output.push("%")?;
                rest = after;
                continue;
            }
            let (spec, after) = Spec::parse(after)?;
            spec.write(values.next().ok_or("too few arguments")?, output)?;
            rest = after;
        }
        if values.next().is_some() {
            return Err("too many arguments".into());
        }
        output.push(rest)
    })
}

/// The part of a format after a percent sign.
struct Spec<'a> {
    flags: &'a str,
    width: usize,
    precision: Option<usize>,
    verb: char,
}

impl<'a> Spec<'a> {
    /// Also returns the rest of the format.
    fn parse(text: &'a str) -> Result<(Self, &'a str)> {
        let rest = text.trim_start_matches(['-', '0']);
        let flags = &text[..text.len() - rest.len()];
        let (width, mut rest) = number(rest)?;
        let mut precision = None;
        if let Some(after_dot) = rest.strip_prefix('.') {
            let (digits, after) = number(after_dot)?;
            precision = Some(digits);
            rest = after;
        }
        let mut characters = rest.chars();
        let verb = characters.next().ok_or("the format ends without a verb")?;
        let spec = Self {
            flags,
            width,
            precision,
            verb,
        };
        Ok((spec, characters.as_str()))
    }

    fn write(&self, value: &Value, output: &mut Output) -> Result<()> {
        let text = self.format(value)?;
        let padding = self.width.saturating_sub(text.chars().count());
        if self.flags.contains('-') {
            output.push(&text)?;
            return output.pad(' ', padding);
        }
        if !self.flags.contains('0') {
            output.pad(' ', padding)?;
            return output.push(&text);
        }
        let is_negative = matches!(value, Int(..0));
        let (sign, digits) = text.split_at(usize::from(is_negative));
        output.push(sign)?;
        output.pad('0', padding)?;
        output.push(digits)
    }

    fn format(&self, value: &Value) -> Result<String> {
        Ok(match (self.verb, value, self.precision) {
            ('s' | 'v', Text(text), Some(most)) => text.chars().take(most).collect(),
            ('s' | 'v', Text(text), None) => text.to_string(),
            ('s' | 'v', List(_) | Map(_), None) if self.width == 0 => {
                written(|output| output.print(value))?
            }
            ('q', Text(text), None) => quote(text)?,
            ('x', Text(text), None) => text.bytes().map(|byte| format!("{byte:02x}")).collect(),
            ('d' | 'v', Int(number), None) => number.to_string(),
            ('x', Int(number @ 0..), None) => format!("{number:x}"),
            ('X', Int(number @ 0..), None) => format!("{number:X}"),
            ('o', Int(number @ 0..), None) => format!("{number:o}"),
            ('b', Int(number @ 0..), None) => format!("{number:b}"),
            ('t' | 'v', Bool(value), None) => value.to_string(),
            (verb, ..) => {
                let kind = value.kind();
                return Err(format!(
                    "wrong or unsupported format %{verb} for this {kind}"
                ));
            }
        })
    }
}

/// Reads a width or precision, which is 0 without digits. Also returns the rest.
fn number(text: &str) -> Result<(usize, &str)> {
    let rest = text.trim_start_matches(|c: char| c.is_ascii_digit());
    let number = match &text[..text.len() - rest.len()] {
        "" => 0,
        digits => digits
            .parse::<u16>()
            .map_err(|_| "a width is above 65535")?,
    };
    Ok((number.into(), rest))
}

fn quote(text: &str) -> Result<String> {
    written(|output| {
        output.push("\"")?;
        for c in text.chars() {
            check_printable(c)?;
            match c {
                '"' | '\\' => output.push(&format!("\\{c}"))?,
                '\x07'..='\r' => {
                    let letters = ["\\a", "\\b", "\\t", "\\n", "\\v", "\\f", "\\r"];
                    output.push(letters[c as usize - 7])?;
                }
                _ if c.is_ascii_control() => output.push(&format!("\\x{:02x}", u32::from(c)))?,
                _ => output.push(c.encode_utf8(&mut [0; 4]))?,
            }
        }
        output.push("\"")
    })
}

/// Refuses the characters beyond ASCII that Go may escape. Rust escapes all of them, and a few more.
pub(crate) fn check_printable(c: char) -> Result<()> {
    if !c.is_ascii() && c.escape_debug().len() > 1 {
        return Err("invisible characters beyond ASCII are not supported".into());
    }
    Ok(())
}
