//! The samples of a benchmark, kept as JSON and printed as a table of medians.

use anyhow::Result;
use serde::Serialize;

use super::{Results, median};
use crate::rig::places::Places;
use crate::table::Table;

/// A column's title with its unit, and one value. NaN stands for a figure that does not apply.
pub(super) type Figure = (&'static str, f64);

pub(super) struct Figures {
    results: Results,
    samples: Vec<Sample>,
}

#[derive(Serialize)]
struct Sample {
    row: String,
    figures: Vec<Figure>,
}

impl Figures {
    pub fn new(bench: &'static str, places: &Places) -> Result<Self> {
        Ok(Self { results: Results::new(bench, places)?, samples: Vec::new() })
    }

    /// Adds one sample of a row. The file is written at once, so that an interrupted benchmark keeps what it has.
    pub fn add(&mut self, row: impl Into<String>, figures: &[Figure]) -> Result<()> {
        self.samples.push(Sample { row: row.into(), figures: figures.to_vec() });
        self.results.save(&self.samples)
    }

    /// Prints one table for each set of columns.
    pub fn print(&self) {
        tables(&self.samples).iter().for_each(|table| println!("\n{table}"));
        println!("Each cell is the median of its samples, which are in {}", self.results.path().display());
    }
}

fn tables(samples: &[Sample]) -> Vec<Table> {
    let titles = |sample: &Sample| sample.figures.iter().map(|(title, _)| *title).collect::<Vec<_>>();
    let table = |samples: Vec<&Sample>| {
        let mut table = Table::new(&[&[""], &titles(samples[0])[..]].concat());
        for row in groups(samples, |sample| sample.row.clone()) {
            let column = |at: usize| cell(median(row.iter().map(|sample| sample.figures[at].1)));
            table
                .row([row[0].row.clone()].into_iter().chain((0..row[0].figures.len()).map(column)).collect());
        }
        table
    };
    groups(samples.iter().collect(), titles).into_iter().map(table).collect()
}

/// In the order of each group's first sample.
fn groups<K: PartialEq>(mut rest: Vec<&Sample>, key: impl Fn(&Sample) -> K) -> Vec<Vec<&Sample>> {
    let next = || {
        rest.first()
            .map(|first| key(first))
            .map(|own| rest.extract_if(.., |other| key(other) == own).collect())
    };
    std::iter::from_fn(next).collect()
}

fn cell(value: f64) -> String {
    match value {
        _ if !value.is_finite() => String::new(),
        100.0.. => format!("{value:.0}"),
        1.0.. => format!("{value:.2}"),
        _ => format!("{value:.3}"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn samples_of_a_row_give_their_median_and_other_columns_another_table() {
        let sample = |row: &str, figures: &[Figure]| Sample { row: row.into(), figures: figures.to_vec() };
        let samples = [
            sample("a", &[("MB", 100.0), ("ratio", 0.5)]),
            sample("a", &[("s", 8.0)]),
            sample("b", &[("MB", 0.25), ("ratio", f64::NAN)]),
            sample("a", &[("MB", 400.0), ("ratio", 2.0)]),
        ];
        let shown: String = tables(&samples).iter().map(|table| table.to_string().replace(' ', "")).collect();
        let rows: Vec<_> = shown.lines().filter(|line| !line.contains("--")).collect();
        assert_eq!(rows, ["||MB|ratio|", "|a|250|1.25|", "|b|0.250||", "||s|", "|a|8.00|"]);
    }
}
