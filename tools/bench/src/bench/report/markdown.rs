//! The tables of the page, and the comments between which they stand.

use crate::bench::figures::Spread;

const END: &str = "<!-- end -->";

/// Three significant digits at most, which is more than the rounds agree on.
pub fn number(value: f64) -> String {
    match value {
        100.0.. => format!("{value:.0}"),
        1.0.. => format!("{value:.1}"),
        _ => format!("{value:.2}"),
    }
}

/// The median, with the lowest and the highest round.
pub fn cell(Spread { median, lowest, highest, .. }: Spread) -> String {
    format!("{} ({}–{})", number(median), number(lowest), number(highest))
}

/// Cells are separated by ` | `, and are not padded, to keep the page short.
pub fn table(titles: &str, rows: impl Iterator<Item = String>) -> String {
    let rows: String = rows.map(|row| format!("| {row} |\n")).collect();
    format!("| {titles} |\n{}|\n{rows}", "|---".repeat(titles.split(" | ").count()))
}

/// The page with new text for a section. `None` if the page has no place for it.
pub fn replace(page: &str, section: &str, text: &str) -> Option<String> {
    let begin = format!("<!-- {section} -->\n");
    let (before, rest) = page.split_once(&begin)?;
    Some(format!("{before}{begin}{text}\n{END}{}", rest.split_once(END)?.1))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_named_section_is_replaced() {
        let page = "a\n<!-- one -->\nold\n<!-- end -->\nb\n<!-- two -->\nkept\n<!-- end -->\n";
        assert_eq!(replace(page, "one", "new"), Some(page.replace("old", "new")));
        assert_eq!(replace(page, "three", "new"), None);
        assert_eq!(replace("<!-- one -->\nno end", "one", "new"), None);
    }
}
