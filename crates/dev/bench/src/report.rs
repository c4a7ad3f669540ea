//! Prints the table of all figures.

use anyhow::{Result, ensure};

use crate::measures::Aim;
use crate::statistics::Spread;

#[derive(Clone, Copy, clap::ValueEnum)]
pub enum Format {
    Table,
    Json,
}

#[derive(Default)]
pub struct Report {
    rows: Vec<Row>,
    failures: Vec<String>,
}

pub struct Row {
    name: String,
    unit: &'static str,
    aim: Aim,
    ours: Spread,
    other: String,
    theirs: Spread,
    ratio: Spread,
}

impl Row {
    /// Compares figures with a fixed limit.
    pub fn limited(name: &str, unit: &'static str, ours: &[f64], limit: f64) -> Self {
        let limits = vec![limit; ours.len()];
        Self::new(name, unit, Aim::AtMost(1.0), "limit", ours, &limits)
    }

    /// `ours` and `theirs` have the figures of the same rounds.
    pub fn new(
        name: &str,
        unit: &'static str,
        aim: Aim,
        other: &str,
        ours: &[f64],
        theirs: &[f64],
    ) -> Self {
        let ratios = ours.iter().zip(theirs).map(|(ours, theirs)| ours / theirs);
        Self {
            name: name.to_owned(),
            unit,
            aim,
            ratio: Spread::of_median(ratios.collect()),
            ours: Spread::of(ours.to_vec()),
            other: other.to_owned(),
            theirs: Spread::of(theirs.to_vec()),
        }
    }
}

impl Report {
    /// A failure does not keep the other figures from being printed.
    pub fn add(&mut self, rows: Result<Vec<Row>>) {
        match rows {
            Ok(rows) => self.rows.extend(rows),
            Err(error) => {
                eprintln!("no figure: {error:#}");
                self.failures.push(format!("{error:#}"));
            }
        }
    }

    /// Adds a row that sums up those with these names, if there are any. They must be times.
    pub fn add_geometric_mean(&mut self, names: &[&str], other: &str, aim: Aim) {
        let rows = Vec::from_iter(self.rows.iter().filter(|row| names.contains(&&*row.name)));
        if rows.is_empty() {
            return;
        }
        let logarithms = rows.iter().map(|row| row.ratio.median.ln());
        let mean = (logarithms.sum::<f64>() / rows.len() as f64).exp();
        let row = Row::new("geometric mean", "ratio", aim, other, &[mean], &[1.0]);
        self.rows.push(row);
    }

    /// Returns how many times better Pontoon is in a figure than its first peer.
    pub fn advantage(&self, name: &str) -> Option<f64> {
        let row = self.rows.iter().find(|row| row.name == name)?;
        Some(match row.aim {
            Aim::AtLeast(_) => row.ratio.median,
            Aim::AtMost(_) => row.ratio.median.recip(),
        })
    }

    pub fn ensure_complete(&self) -> Result<()> {
        let failures = self.failures.join("; ");
        ensure!(failures.is_empty(), "no figure: {failures}");
        for row in &self.rows {
            ensure!(row.ratio.median.is_normal(), "no ratio: {}", row.name);
        }
        Ok(())
    }

    pub fn print(&self, format: Format, versions: &str) {
        match format {
            Format::Table => self.print_table(versions),
            Format::Json => self.print_json(versions),
        }
    }

    pub fn print_table(&self, versions: &str) {
        println!("{versions}");
        println!(
            "{:<52} {:>24} {:>33} {:>20} {:>5}",
            "median (min to max)", "Pontoon", "the other", "ratio (interval)", "aim"
        );
        for r in &self.rows {
            let name = format!("{}, {}", r.name, r.unit);
            let other = format!("{} {}", r.other, r.theirs.cell());
            let met = if r.aim.met(r.ratio.median) {
                ""
            } else {
                "  missed"
            };
            println!(
                "{name:<52} {:>24} {other:>33} {:>20} {:>5.2}{met}",
                r.ours.cell(),
                r.ratio.cell(),
                r.aim.value(),
            );
        }
    }

    fn print_json(&self, versions: &str) {
        for r in &self.rows {
            println!(
                "{}",
                serde_json::json!({
                    "Name": r.name, "Unit": r.unit, "Pontoon": r.ours.json(), "Other": r.other,
                    "Theirs": r.theirs.json(), "Ratio": r.ratio.json(), "Aim": r.aim.value(),
                    "Met": r.aim.met(r.ratio.median), "Versions": versions,
                })
            );
        }
    }
}
