//! Medians and percentiles.

use std::time::Duration;

#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Spread {
    min: f64,
    pub median: f64,
    max: f64,
}

impl Spread {
    /// Summarizes a list that is not empty.
    pub fn of(mut values: Vec<f64>) -> Self {
        values.sort_by(f64::total_cmp);
        let n = values.len();
        let median = if n % 2 == 1 {
            values[n / 2]
        } else {
            (values[n / 2 - 1] + values[n / 2]) / 2.0
        };
        Self {
            min: values[0],
            median,
            max: values[n - 1],
        }
    }

    /// Like [`Self::of`], but the range is the median's 95 % confidence interval. Fewer than six values give less confidence.
    pub fn of_median(mut values: Vec<f64>) -> Self {
        values.sort_by(f64::total_cmp);
        let count = values.len() as f64;
        let outer = (count / 2.0 - 0.98 * count.sqrt() - 0.5) as usize;
        Self::of(values[outer..values.len() - outer].to_vec())
    }

    pub fn cell(&self) -> String {
        if self.min == self.max {
            return short(self.median);
        }
        format!(
            "{} ({} to {})",
            short(self.median),
            short(self.min),
            short(self.max)
        )
    }

    pub fn json(&self) -> serde_json::Value {
        serde_json::json!({"Min": self.min, "Median": self.median, "Max": self.max})
    }
}

/// A percentile in milliseconds. The list must not be empty.
pub fn percentile(mut took: Vec<Duration>, percent: usize) -> f64 {
    took.sort();
    let at = (took.len() * percent / 100).min(took.len() - 1);
    took[at].as_secs_f64() * 1000.0
}

/// Formats a value with about three significant digits.
fn short(value: f64) -> String {
    let decimals = if value >= 100.0 {
        0
    } else if value >= 10.0 {
        1
    } else {
        2
    };
    format!("{value:.decimals$}")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn median_of_odd_and_even() {
        assert_eq!(
            Spread::of(vec![3.0, 1.0, 2.0]),
            Spread {
                min: 1.0,
                median: 2.0,
                max: 3.0
            }
        );
        assert_eq!(Spread::of(vec![4.0, 1.0]).median, 2.5);
        let sure = Spread::of_median((1..=100).map(f64::from).collect());
        assert_eq!((sure.min, sure.max), (40.0, 61.0));
        let shown = [123.4, 12.34, 1.234].map(short);
        assert_eq!(shown, ["123", "12.3", "1.23"]);
    }
}
