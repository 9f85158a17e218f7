//! The tables of the pages.

use super::sources::MISSING;
use crate::bench::figures::Spread;

/// The median, the lowest and the highest value. A single round has no spread.
pub fn cells(Spread { median, lowest, highest, count }: Spread, decimals: usize) -> String {
    match count {
        1 => format!("{median:.decimals$} | - | -"),
        _ => format!("{median:.decimals$} | {lowest:.decimals$} | {highest:.decimals$}"),
    }
}

/// Cells are separated by ` | `, and are not padded, to keep the page short.
pub fn table(titles: &str, rows: impl Iterator<Item = String>) -> String {
    let rows: Vec<_> = rows.map(|row| format!("| {row} |")).collect();
    if rows.is_empty() {
        return MISSING.into();
    }
    format!("| {titles} |\n{}|\n{}", "|---".repeat(titles.split(" | ").count()), rows.join("\n"))
}
