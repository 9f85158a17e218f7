//! Where the pages' figures come from: a section's results, or else the pages that an earlier run has written.

use super::section::{Measured, Section};
use crate::bench::figures::Samples;

pub const MISSING: &str = "Not measured.";
/// The beginnings of the sentences that state a size above a table.
pub const IMAGE_SIZE: &str = "The image has";
pub const FETCHED_SIZE: &str = "Each node fetches";

#[derive(Clone, Copy)]
pub struct Sources<'a> {
    measured: &'a [Measured],
    /// The text of all pages. No two of their headings are the same.
    earlier: &'a str,
}

impl<'a> Sources<'a> {
    pub fn new(measured: &'a [Measured], earlier: &'a str) -> Self {
        Self { measured, earlier }
    }

    pub fn results(self, section: Section) -> Option<&'a Measured> {
        self.measured.iter().find(|it| it.section == section)
    }

    /// Those of one command of a section. They are empty if it has no results.
    pub fn samples(self, section: Section, command: usize) -> &'a Samples {
        static NONE: Samples = Samples::new();
        self.results(section).and_then(|it| it.runs.get(command)).map_or(&NONE, |run| &run.samples)
    }

    /// A table that belongs to one section, with its size sentence. `write` gets the samples of the first command.
    pub fn table(self, section: Section, heading: &str, write: impl FnOnce(&Samples) -> String) -> String {
        if self.results(section).is_some() {
            return write(self.samples(section, 0));
        }
        let is_size = |line: &&str| line.starts_with(IMAGE_SIZE) || line.starts_with(FETCHED_SIZE);
        let size = self.below(heading).find(is_size).map(|line| format!("{line}\n\n")).unwrap_or_default();
        let lines: Vec<_> = self.below(heading).filter(|line| line.starts_with('|')).collect();
        if lines.is_empty() { MISSING.into() } else { size + &lines.join("\n") }
    }

    /// One section's lines of a list or table that several sections share. Its earlier lines are those that begin with `prefix`.
    /// Rows are given and returned without their outer bars.
    pub fn lines(
        self,
        section: Section,
        (heading, prefix): (&str, &str),
        new: impl IntoIterator<Item = String>,
    ) -> Vec<String> {
        if self.results(section).is_some() {
            return new.into_iter().collect();
        }
        let lines = self.below(heading).map(|line| line.trim_start_matches("| ").trim_end_matches(" |"));
        lines.filter(|line| line.starts_with(prefix)).map(str::to_owned).collect()
    }

    fn below(self, heading: &str) -> impl Iterator<Item = &'a str> {
        let is_heading =
            move |line: &&str| line.starts_with('#') && line.trim_start_matches(['#', ' ']) == heading;
        self.earlier
            .lines()
            .skip_while(move |line| !is_heading(line))
            .skip(1)
            .take_while(|line| !line.starts_with('#'))
    }
}
