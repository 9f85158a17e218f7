//! The samples of a benchmark, kept as JSON and printed as a table of medians.

use anyhow::Result;
use serde::{Deserialize, Serialize};

use super::{Results, median};
use d7y_rig::places::Places;
use d7y_rig::table::Table;

/// A column's title with its unit, and one value. NaN stands for a figure that does not apply.
pub(super) type Figure = (&'static str, f64);

/// The column of a comparison with a baseline.
pub(super) const RATIO: &str = "ratio";

pub(super) struct Figures {
    results: Results,
    samples: Samples,
}

/// All samples of a benchmark, in the order of their measurement.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Samples(Vec<Sample>);

#[derive(Clone, Debug, Serialize, Deserialize)]
struct Sample {
    row: String,
    /// `None` for a figure that does not apply.
    figures: Vec<(String, Option<f64>)>,
}

/// The values of one figure in several rounds.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) struct Spread {
    pub median: f64,
    pub lowest: f64,
    pub highest: f64,
    pub count: usize,
}

impl Figures {
    pub fn new(bench: &'static str, places: &Places) -> Result<Self> {
        Ok(Self { results: Results::new(bench, places)?, samples: Samples::default() })
    }

    /// Adds one sample of a row. The file is written at once, so that an interrupted benchmark keeps what it has.
    pub fn add(&mut self, row: impl Into<String>, figures: &[Figure]) -> Result<()> {
        self.samples.add(row, figures);
        self.results.save(&self.samples.0)
    }

    /// Adds samples that are calculated from the others.
    pub fn derive(&mut self, add: impl FnOnce(&mut Samples)) -> Result<()> {
        add(&mut self.samples);
        self.results.save(&self.samples.0)
    }

    pub fn samples(&self) -> &Samples {
        &self.samples
    }

    /// Prints the tables and returns the samples.
    pub fn finish(self) -> Samples {
        self.print();
        self.samples
    }

    /// Prints one table for each set of columns.
    pub fn print(&self) {
        tables(&self.samples.0).iter().for_each(|table| println!("\n{table}"));
        println!("Each cell is the median of its samples, which are in {}", self.results.path().display());
    }
}

impl Samples {
    pub(super) const fn new() -> Self {
        Self(Vec::new())
    }

    pub(super) fn add(&mut self, row: impl Into<String>, figures: &[Figure]) {
        let figures =
            figures.iter().map(|&(title, value)| (title.into(), value.is_finite().then_some(value)));
        self.0.push(Sample { row: row.into(), figures: figures.collect() });
    }

    /// `None` if the figure was not measured.
    pub(super) fn spread(&self, row: &str, column: &str) -> Option<Spread> {
        Spread::of(&self.values(row, column).collect::<Vec<_>>())
    }

    /// `None` if the figure was not measured.
    pub fn median(&self, row: &str, column: &str) -> Option<f64> {
        self.spread(row, column).map(|spread| spread.median)
    }

    pub(super) fn ratio(&self, row: &str, baseline: &str, column: &str) -> Option<Spread> {
        Spread::of(&self.ratios(row, baseline, column))
    }

    /// Divides each round's figure by the baseline of the same round, because a machine's speed drifts.
    pub(super) fn ratios(&self, row: &str, baseline: &str, column: &str) -> Vec<f64> {
        let pairs = self.values(row, column).zip(self.values(baseline, column));
        pairs.map(|(own, baseline)| own / baseline).collect()
    }

    /// One value for each round.
    pub(super) fn values(&self, row: &str, column: &str) -> impl Iterator<Item = f64> {
        let figures =
            self.0.iter().filter(move |sample| sample.row == row).flat_map(|sample| &sample.figures);
        figures.filter(move |(title, _)| title == column).filter_map(|(_, value)| *value)
    }
}

impl Spread {
    pub fn of(values: &[f64]) -> Option<Self> {
        let all = || values.iter().copied();
        let (lowest, highest) = (all().reduce(f64::min)?, all().reduce(f64::max)?);
        Some(Self { median: median(all()), lowest, highest, count: values.len() })
    }
}

fn tables(samples: &[Sample]) -> Vec<Table> {
    let titles = |sample: &Sample| sample.figures.iter().map(|(title, _)| title.clone()).collect::<Vec<_>>();
    let table = |samples: Vec<&Sample>| {
        let columns = samples[0].figures.iter().map(|(title, _)| title.as_str());
        let mut table = Table::new(&[""].into_iter().chain(columns).collect::<Vec<_>>());
        for row in groups(samples, |sample| sample.row.clone()) {
            let column = |at: usize| cell(median(row.iter().filter_map(|sample| sample.figures[at].1)));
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
        let mut samples = Samples::default();
        samples.add("a", &[("MB", 100.0), ("ratio", 0.5)]);
        samples.add("a", &[("s", 8.0)]);
        samples.add("b", &[("MB", 0.25), ("ratio", f64::NAN)]);
        samples.add("a", &[("MB", 400.0), ("ratio", 2.0)]);
        let shown: String =
            tables(&samples.0).iter().map(|table| table.to_string().replace(' ', "")).collect();
        let rows: Vec<_> = shown.lines().filter(|line| !line.contains("--")).collect();
        assert_eq!(rows, ["||MB|ratio|", "|a|250|1.25|", "|b|0.250||", "||s|", "|a|8.00|"]);
    }

    #[test]
    fn ratios_pair_the_rounds_and_ignore_an_unfinished_one() {
        let mut samples = Samples::default();
        for (row, value) in
            [("b", 2.0), ("a", 1.0), ("a", 8.0), ("b", 4.0), ("b", 8.0), ("a", 2.0), ("a", 9.0)]
        {
            samples.add(row, &[("s", value), ("MB", f64::NAN)]);
        }
        let samples: Samples = serde_json::from_str(&serde_json::to_string(&samples).unwrap()).unwrap();
        assert_eq!(
            samples.ratio("a", "b", "s"),
            Some(Spread { median: 0.5, lowest: 0.25, highest: 2.0, count: 3 })
        );
        assert_eq!(
            samples.spread("a", "s"),
            Some(Spread { median: 5.0, lowest: 1.0, highest: 9.0, count: 4 })
        );
        assert_eq!((samples.spread("a", "MB"), samples.ratio("a", "c", "s")), (None, None));
    }
}
