//! Formats the tables that commands print.

use std::fmt::Display;
use std::io::{self, Write as _};

use encodings::printable;

/// The columns of a table. A cell that is wider than its column shifts the rest of its line.
pub struct Table<const N: usize> {
    pub widths: [usize; N],
    /// The number of spaces between two columns.
    pub gap: usize,
}

impl<const N: usize> Table<N> {
    /// Widens the columns until these rows fit.
    pub fn fit(&mut self, rows: &[[String; N]]) {
        for row in rows {
            for (width, cell) in self.widths.iter_mut().zip(row) {
                *width = cell.chars().count().max(*width);
            }
        }
    }

    /// Returns one [printable] line, with its line break and without trailing spaces.
    pub fn line(&self, cells: [impl Display; N]) -> String {
        let mut line = String::new();
        for (cell, width) in cells.iter().zip(self.widths) {
            let cell = printable(&cell.to_string());
            line += &format!("{cell:<width$}{}", " ".repeat(self.gap));
        }
        format!("{}\n", line.trim_end())
    }
}

/// Prints a long text. A reader that leaves early, such as `head`, is no error.
pub fn print_all(text: &str) -> io::Result<()> {
    match io::stdout().write_all(text.as_bytes()) {
        Err(error) if error.kind() == io::ErrorKind::BrokenPipe => Ok(()),
        written => written,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn wide_cell_shifts_its_line_until_the_table_is_fitted() {
        let mut table = Table {
            widths: [2, 3, 0],
            gap: 2,
        };
        let wide = ["größe", "b", "c"];
        assert_eq!(table.line(wide), "größe  b    c\n");
        assert_eq!(table.line(["a", "b", ""]), "a   b\n");
        table.fit(&[wide.map(String::from)]);
        assert_eq!(table.line(["a", "b", "c"]), "a      b    c\n");
    }
}
