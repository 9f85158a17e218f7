//! An SVG bar chart of times relative to a baseline, with a line from the lowest to the highest round.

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
