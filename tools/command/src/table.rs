/// Columns as wide as their widest cell, the first one to the left and the others to the right.
pub struct Table<const N: usize> {
    rows: Vec<[String; N]>,
}

impl<const N: usize> Table<N> {
    pub fn new(head: [&str; N]) -> Self {
        Self { rows: vec![head.map(str::to_owned)] }
    }

    pub fn row(&mut self, cells: [String; N]) {
        self.rows.push(cells);
    }

    pub fn text(&self) -> String {
        aligned(&self.rows, 1)
    }
}

/// A table whose columns are all aligned to the left.
pub fn left_aligned<const N: usize>(head: [&str; N], rows: impl IntoIterator<Item = [String; N]>) -> String {
    aligned(&std::iter::once(head.map(str::to_owned)).chain(rows).collect::<Vec<_>>(), N)
}

/// Rows of equal length, with the first `left` columns to the left and the others to the right.
pub fn aligned<Row: AsRef<[String]>>(rows: &[Row], left: usize) -> String {
    let width =
        |column: usize| rows.iter().map(|row| row.as_ref()[column].chars().count()).max().unwrap_or(0);
    let widths: Vec<_> = (0..rows.first().map_or(0, |head| head.as_ref().len())).map(width).collect();
    let line = |row: &Row| {
        let cells = row.as_ref().iter().zip(&widths).enumerate().map(|(column, (cell, &width))| {
            if column < left { format!("{cell:<width$}") } else { format!("{cell:>width$}") }
        });
        cells.collect::<Vec<_>>().join("  ").trim_end().to_owned() + "\n"
    };
    rows.iter().map(line).collect()
}

pub fn amount(bytes: u64) -> String {
    bytesize::ByteSize(bytes).display().si().to_string()
}

/// A number and a noun whose plural ends in s.
pub fn counted(number: usize, noun: &str) -> String {
    format!("{number} {noun}{}", if number == 1 { "" } else { "s" })
}

pub fn percent(share: f64) -> String {
    // 99.9 % is not all of it.
    format!("{} %", (share * 100.0).floor())
}

/// As containerd's tools show digests.
pub fn short(digest: &str) -> String {
    digest.trim_start_matches("sha256:").chars().take(12).collect()
}
