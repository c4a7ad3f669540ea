//! The functions that all of Go's templates have.

use std::ops::Range;

use encodings::percent;

use crate::error::Result;
use crate::output::written;
use crate::printf::{check_printable, printf};
use crate::value::Value::{self, Bool, Int, List, Map, Missing, Text};
use crate::value::wrong_arguments;

pub(crate) const NAMES: [&str; 18] = [
    "and", "eq", "ge", "gt", "html", "index", "js", "le", "len", "lt", "ne", "not", "or", "print",
    "printf", "println", "slice", "urlquery",
];

pub(crate) fn call(name: &str, arguments: &[Value]) -> Result<Value> {
    Ok(match (name, arguments) {
        // The interpreter has stopped at any earlier argument that decides.
        ("and" | "or", [.., last]) => last.clone(),
        ("not", [value]) => Bool(!value.is_true()?),
        ("eq", [first, others @ ..]) if !others.is_empty() => Bool(equals_any(first, others)?),
        ("ne", [left, right]) => Bool(!equals(left, right)?),
        ("lt", [left, right]) => Bool(is_less(left, right)?),
        ("le", [left, right]) => Bool(!is_less(right, left)?),
        ("gt", [left, right]) => Bool(is_less(right, left)?),
        ("ge", [left, right]) => Bool(!is_less(left, right)?),
        ("len", [Text(text)]) => Int(text.len() as i64),
        ("len", [List(items)]) => Int(items.len() as i64),
        ("len", [Map(entries)]) => Int(entries.len() as i64),
        ("index", [value]) if !matches!(value, Missing) => value.clone(),
        ("index", [Text(text), index]) => {
            let byte = text.as_bytes().get(position(index)?);
            Int((*byte.ok_or("index out of range")?).into())
        }
        ("index", [Map(entries), Text(key)]) => Text(entries.get(key).cloned().unwrap_or_default()),
        ("index", [List(items), index]) => {
            let item = items.get(position(index)?).ok_or("index out of range")?;
            Text(item.clone())
        }
        ("slice", [Text(text), indexes @ ..]) => {
            let part = text.get(bounds(indexes, text.len())?);
            part.ok_or("index out of range, or within a character")?
                .into()
        }
        ("slice", [List(items), indexes @ ..]) => {
            let part = items.get(bounds(indexes, items.len())?);
            List(part.ok_or("index out of range")?.into())
        }
        ("print", _) => print(arguments)?.into(),
        ("println", _) => println(arguments)?.into(),
        ("printf", [Text(format), values @ ..]) => printf(format, values)?.into(),
        ("html" | "js" | "urlquery", _) if !arguments.contains(&Missing) => {
            escape(name, &print(arguments)?)?.into()
        }
        _ => return Err(wrong_arguments(arguments)),
    })
}

fn equals_any(first: &Value, others: &[Value]) -> Result<bool> {
    for other in others {
        if equals(first, other)? {
            return Ok(true);
        }
    }
    Ok(false)
}

fn equals(left: &Value, right: &Value) -> Result<bool> {
    match (left, right) {
        (Bool(_), Bool(_)) | (Int(_), Int(_)) | (Text(_), Text(_)) => Ok(left == right),
        (Missing, Text(_)) | (Text(_), Missing) => Ok(false),
        _ => Err(incomparable(left, right)),
    }
}

fn is_less(left: &Value, right: &Value) -> Result<bool> {
    match (left, right) {
        (Int(left), Int(right)) => Ok(left < right),
        (Text(left), Text(right)) => Ok(left < right),
        _ => Err(incomparable(left, right)),
    }
}

fn incomparable(left: &Value, right: &Value) -> String {
    let left = left.kind();
    let right = right.kind();
    format!("incompatible types for comparison: {left} and {right}")
}

/// Reads an index or a length.
pub(crate) fn position(value: &Value) -> Result<usize> {
    let Int(number) = value else {
        return Err(format!("expected integer; found {}", value.kind()));
    };
    usize::try_from(*number).map_err(|_| format!("{number} is negative"))
}

fn bounds(indexes: &[Value], length: usize) -> Result<Range<usize>> {
    match indexes {
        [] => Ok(0..length),
        [start] => Ok(position(start)?..length),
        [start, end] => Ok(position(start)?..position(end)?),
        _ => Err("more than two indexes are not supported".into()),
    }
}

/// Puts a space between two values only if neither is a string.
fn print(values: &[Value]) -> Result<String> {
    written(|output| {
        let mut wants_space = false;
        for value in values {
            let is_text = matches!(value, Text(_));
            if wants_space && !is_text {
                output.push(" ")?;
            }
            output.print(value)?;
            wants_space = !is_text;
        }
        Ok(())
    })
}

fn println(values: &[Value]) -> Result<String> {
    written(|output| {
        output.join(values, " ", |output, value| output.print(value))?;
        output.push("\n")
    })
}

fn escape(function: &str, text: &str) -> Result<String> {
    written(|output| {
        if function == "urlquery" {
            return output.push(&percent::encode_form(text));
        }
        for c in text.chars() {
            if function == "js" {
                check_printable(c)?;
            }
            match (function, c) {
                ("html", '\0') => output.push("\u{fffd}")?,
                ("html", '"') => output.push("&#34;")?,
                ("html", '\'') => output.push("&#39;")?,
                ("html", '&') => output.push("&amp;")?,
                ("html", '<') => output.push("&lt;")?,
                ("html", '>') => output.push("&gt;")?,
                ("js", '\\' | '\'' | '"') => output.push(&format!("\\{c}"))?,
                ("js", '\0'..' ' | '<' | '>' | '&' | '=') => {
                    output.push(&format!("\\u{:04X}", u32::from(c)))?;
                }
                _ => output.push(c.encode_utf8(&mut [0; 4]))?,
            }
        }
        Ok(())
    })
}
