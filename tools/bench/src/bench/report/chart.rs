//! SVG bar charts of times: relative to a baseline, or in seconds.

use crate::bench::figures::Spread;

const WIDTH: f64 = 760.0;
const ROW: f64 = 24.0;
/// The space for the labels on the left, and for the values on the right.
const LEFT: f64 = 370.0;
const RIGHT: f64 = 50.0;

pub struct Bar {
    pub label: String,
    pub ratio: Spread,
}

/// Rows that share a scale.
pub struct Group {
    pub title: &'static str,
    pub rows: Vec<Timed>,
}

pub struct Timed {
    pub label: &'static str,
    /// Whether the row is d7y's.
    pub is_own: bool,
    pub cold: f64,
    /// `None` for a system without a seed.
    pub preheated: Option<f64>,
}

/// Each row has a dark bar for the cold seed, and a light one for the preheated seed.
pub fn seconds(groups: &[Group]) -> String {
    const LABELS: f64 = 260.0;
    const BAR: f64 = 12.0;
    let (mut parts, mut top) = (Vec::new(), ROW);
    for Group { title, rows } in groups {
        let longest = rows.iter().map(|row| row.cold.max(row.preheated.unwrap_or(0.0))).fold(0.1, f64::max);
        parts.push(format!(r#"<text x="8" y="{}" font-weight="bold">{title}</text>"#, top + ROW));
        top += ROW + 10.0;
        for &Timed { label, is_own, cold, preheated } in rows {
            let colours = if is_own { ["#1f5fa8", "#8db8e8"] } else { ["#6b6b6b", "#bfbfbf"] };
            let (end, baseline) = (LABELS - 8.0, top + if preheated.is_some() { 17.0 } else { 11.0 });
            parts.push(format!(r#"<text x="{end}" y="{baseline}" text-anchor="end">{label}</text>"#));
            for (seconds, colour) in [cold].into_iter().chain(preheated).zip(colours) {
                let length = seconds / longest * (WIDTH - LABELS - RIGHT);
                let (x, y) = (LABELS + length + 5.0, top + 10.0);
                parts.push(format!(
                    r#"<rect x="{LABELS}" y="{top}" width="{length:.0}" height="{BAR}" fill="{colour}"/>
<text x="{x:.0}" y="{y}" font-size="11">{seconds:.1} s</text>"#
                ));
                top += BAR;
            }
            top += 6.0;
        }
    }
    let title = "Seconds until the last of eight nodes is ready. Dark bars have a cold seed or none, and light bars a preheated seed.";
    format!(
        r#"<svg xmlns="http://www.w3.org/2000/svg" width="{WIDTH}" height="{}" font-family="sans-serif" font-size="13">
<rect width="100%" height="100%" fill="white"/>
<text x="8" y="20" font-size="12">{title}</text>
{}
</svg>
"#,
        top + 6.0,
        parts.join("\n")
    )
}

/// Each bar has a line from the lowest to the highest round.
pub fn svg(baseline_name: &str, bars: &[Bar]) -> String {
    let unit = (WIDTH - LEFT - RIGHT) / bars.iter().map(|bar| bar.ratio.highest).fold(1.0, f64::max);
    let (height, baseline) = (ROW * (bars.len() + 2) as f64, LEFT + unit);
    let row = |(number, Bar { label, ratio }): (usize, &Bar)| {
        let Spread { median, lowest, highest, .. } = *ratio;
        let (top, length) = (ROW * (number as f64 + 1.5), median * unit);
        let (from, to, middle) = (LEFT + lowest * unit, LEFT + highest * unit, top + 8.5);
        let (text, label_end, value) = (top + 13.0, LEFT - 8.0, to + 6.0);
        let colour = if median <= 1.0 { "#2f6fb3" } else { "#c4702b" };
        let label = label.replace('&', "&amp;").replace('<', "&lt;");
        format!(
            r#"<text x="{label_end}" y="{text}" text-anchor="end">{label}</text>
<rect x="{LEFT}" y="{top}" width="{length:.0}" height="17" fill="{colour}"/>
<path d="M{from:.0} {middle}H{to:.0}" stroke="black"/>
<text x="{value:.0}" y="{text}">{median:.2}</text>
"#
        )
    };
    let rows: String = bars.iter().enumerate().map(row).collect();
    format!(
        r#"<svg xmlns="http://www.w3.org/2000/svg" width="{WIDTH}" height="{height}" font-family="sans-serif" font-size="13">
<rect width="100%" height="100%" fill="white"/>
<text x="8" y="20" font-weight="bold">Time relative to {baseline_name} (dashed): median, lowest and highest round. Shorter is better.</text>
<path d="M{baseline:.0} {ROW}V{height}" stroke="gray" stroke-dasharray="4"/>
{rows}</svg>
"#
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_longest_bar_fills_the_width_and_labels_are_escaped() {
        let bar =
            |label: &str, rounds: &[f64]| Bar { label: label.into(), ratio: Spread::of(rounds).unwrap() };
        let svg = svg("curl", &[bar("a<b", &[0.25, 0.5, 1.0]), bar("c", &[2.0])]);
        for part in [">a&lt;b<", r#"width="85""#, r#"width="340""#, ">0.50<", r#"d="M540 "#, "44.5H540"] {
            assert!(svg.contains(part), "{part} is not in {svg}");
        }
    }
}
