//! Text that cannot grow past the limit.

use crate::error::Result;
use crate::limits::MAX_TEXT;
use crate::value::Value;

#[derive(Default)]
pub(crate) struct Output(String);

impl Output {
    pub fn finish(self) -> String {
        self.0
    }

    pub fn bytes(&self) -> usize {
        self.0.len()
    }

    fn check_space(&self, bytes: usize) -> Result<()> {
        if bytes > MAX_TEXT - self.0.len() {
            return Err(format!("output is longer than {MAX_TEXT} bytes"));
        }
        Ok(())
    }

    pub fn push(&mut self, text: &str) -> Result<()> {
        self.check_space(text.len())?;
        self.0.push_str(text);
        Ok(())
    }

    /// Appends an ASCII character `count` times.
    pub fn pad(&mut self, filler: char, count: usize) -> Result<()> {
        self.check_space(count)?;
        self.0.extend(std::iter::repeat_n(filler, count));
        Ok(())
    }

    /// Writes each item, with a separator between them.
    pub fn join<T>(
        &mut self,
        items: impl IntoIterator<Item = T>,
        separator: &str,
        write: impl Fn(&mut Self, T) -> Result<()>,
    ) -> Result<()> {
        for (position, item) in items.into_iter().enumerate() {
            if position > 0 {
                self.push(separator)?;
            }
            write(self, item)?;
        }
        Ok(())
    }

    /// Writes a value as Go's `%v` does.
    pub fn print(&mut self, value: &Value) -> Result<()> {
        match value {
            Value::Missing => self.push("<nil>"),
            Value::Bool(value) => self.push(&value.to_string()),
            Value::Int(number) => self.push(&number.to_string()),
            Value::Text(text) | Value::Opaque(Some(text)) => self.push(text),
            Value::List(items) => {
                self.push("[")?;
                self.join(items.iter(), " ", |out, item| out.push(item))?;
                self.push("]")
            }
            Value::Map(entries) => {
                self.push("map[")?;
                self.join(entries.iter(), " ", |out, (key, value)| {
                    out.push(&format!("{key}:{value}"))
                })?;
                self.push("]")
            }
            Value::Struct(fields) => {
                self.push("{")?;
                self.join(fields.iter(), " ", |out, (_, value)| out.print(value))?;
                self.push("}")
            }
            Value::Opaque(None) => Err("printing this field is not supported".into()),
        }
    }
}

/// Returns the text that `write` writes.
pub(crate) fn written(write: impl FnOnce(&mut Output) -> Result<()>) -> Result<String> {
    let mut output = Output::default();
    write(&mut output)?;
    Ok(output.finish())
}
