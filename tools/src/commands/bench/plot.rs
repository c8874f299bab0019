//! Inline charts for the HTML report: line charts in SVG, and bar charts.
//!
//! All text is escaped. Colours come from the page's style sheet, so charts follow its dark mode. Points that are not
//! finite are skipped.

use std::fmt::Write;

use crate::output::text::escape_html;

const WIDTH: f64 = 640.0;
const HEIGHT: f64 = 240.0;
/// The margins, which hold the axis labels and the legend.
const LEFT: f64 = 64.0;
const BOTTOM: f64 = 34.0;
const TOP: f64 = 26.0;
const RIGHT: f64 = 12.0;
/// The number of line colours in the style sheet.
const COLOURS: usize = 4;

/// One line of a chart.
pub(super) struct Series<'a> {
    pub(super) name: &'a str,
    /// Points in the order of x.
    pub(super) points: Vec<(f64, f64)>,
}

/// An axis, from its lowest to its highest value.
pub(super) struct Axis {
    pub(super) low: f64,
    pub(super) high: f64,
    /// The value and the label of each tick.
    pub(super) ticks: Vec<(f64, String)>,
}

impl Axis {
    /// Creates an axis from 0 to `high`, with ticks at round numbers that are labelled with `unit`.
    pub(super) fn linear(high: f64, unit: &str) -> Self {
        let high = if high.is_finite() && high > 0.0 { high } else { 1.0 };
        let rough = high / 4.0;
        let ten = 10_f64.powf(rough.log10().floor());
        let steps = [1.0, 2.0, 2.5, 5.0, 10.0].map(|step| step * ten);
        let step = steps.into_iter().find(|step| *step >= rough).unwrap_or(rough);
        let marks = (0..=4_u32).map(|index| f64::from(index) * step).filter(|at| *at <= high * 1.001);
        Self {
            low: 0.0,
            high: high * 1.05,
            ticks: marks.map(|at| (at, format!("{}{unit}", format_short(at)))).collect(),
        }
    }

    /// Creates an axis that covers `low` to `high`, with a tick at each power of ten. Values on it are base-10
    /// logarithms.
    pub(super) fn logarithmic(low: f64, high: f64, text: impl Fn(f64) -> String) -> Self {
        let low = low.max(1.0).log10().floor();
        let high = high.max(10.0).log10().ceil();
        let decades = (0..12_u32).map(|index| low + f64::from(index)).filter(|at| *at <= high);
        Self { low, high, ticks: decades.map(|at| (at, text(10_f64.powf(at)))).collect() }
    }

    /// Returns the position of a value on the axis, from 0 to 1.
    fn position(&self, value: f64) -> f64 {
        ((value - self.low) / (self.high - self.low).max(f64::MIN_POSITIVE)).clamp(0.0, 1.0)
    }
}

/// Renders a line chart.
pub(super) fn line_chart(title: &str, x: &Axis, y: &Axis, series: &[Series<'_>]) -> String {
    let to_x = |value: f64| LEFT + x.position(value) * (WIDTH - LEFT - RIGHT);
    let to_y = |value: f64| HEIGHT - BOTTOM - y.position(value) * (HEIGHT - BOTTOM - TOP);
    let mut out = format!(
        "<svg viewBox=\"0 0 {WIDTH} {HEIGHT}\" role=\"img\" aria-label=\"{0}\"><title>{0}</title>",
        escape_html(title)
    );
    for (value, label) in &y.ticks {
        let at = to_y(*value);
        let end = WIDTH - RIGHT;
        let text = escape_html(label);
        let _ = write!(
            out,
            "<line class=\"grid\" x1=\"{LEFT}\" x2=\"{end}\" y1=\"{at:.1}\" y2=\"{at:.1}\"/>\
             <text class=\"end\" x=\"{:.1}\" y=\"{:.1}\">{text}</text>",
            LEFT - 6.0,
            at + 4.0
        );
    }
    for (value, label) in &x.ticks {
        let at = to_x(*value);
        let low = HEIGHT - BOTTOM;
        let text = escape_html(label);
        let _ = write!(
            out,
            "<line class=\"grid\" x1=\"{at:.1}\" x2=\"{at:.1}\" y1=\"{TOP}\" y2=\"{low}\"/>\
             <text class=\"middle\" x=\"{at:.1}\" y=\"{:.1}\">{text}</text>",
            HEIGHT - BOTTOM + 18.0
        );
    }
    let mut legend = LEFT;
    for (colour, line) in (0..COLOURS).cycle().zip(series) {
        let points: Vec<String> = line
            .points
            .iter()
            .filter(|(x, y)| x.is_finite() && y.is_finite())
            .map(|(x, y)| format!("{:.1},{:.1}", to_x(*x), to_y(*y)))
            .collect();
        let _ = write!(
            out,
            "<polyline class=\"line c{colour}\" points=\"{}\"/>\
             <text class=\"c{colour}\" x=\"{legend:.1}\" y=\"15\">{}</text>",
            points.join(" "),
            escape_html(line.name)
        );
        let letters = u32::try_from(line.name.chars().count()).unwrap_or(100);
        legend += 18.0 + 7.5 * f64::from(letters);
    }
    out.push_str("</svg>");
    out
}

/// A stacked bar of two parts, with `name` on its left and `text` on its right.
pub(super) struct Bar {
    pub(super) name: String,
    pub(super) parts: [f64; 2],
    pub(super) text: String,
}

/// Renders horizontal bars, scaled so that the longest fills the width.
pub(super) fn bar_chart(title: &str, bars: &[Bar]) -> String {
    let longest = bars.iter().map(|bar| bar.parts.iter().sum::<f64>()).fold(0.0, f64::max);
    let mut out = format!("<div class=\"bars\" role=\"img\" aria-label=\"{}\">", escape_html(title));
    for bar in bars {
        let [first, second] = bar.parts.map(|part| 100.0 * part / longest.max(f64::MIN_POSITIVE));
        let _ = write!(
            out,
            "<span>{}</span><div class=\"track\"><i class=\"b0\" style=\"width:{:.2}%\"></i>\
             <i class=\"b1\" style=\"width:{:.2}%\"></i></div><span>{}</span>",
            escape_html(&bar.name),
            first.clamp(0.0, 100.0),
            second.clamp(0.0, 100.0),
            escape_html(&bar.text)
        );
    }
    out.push_str("</div>");
    out
}

/// Formats a number briefly, such as `1.5k`.
pub(super) fn format_short(value: f64) -> String {
    let size = value.abs();
    match size {
        _ if !value.is_finite() => "-".to_owned(),
        _ if size >= 10_000_000.0 => format!("{:.0}M", value / 1e6),
        _ if size >= 10_000.0 => format!("{:.0}k", value / 1e3),
        _ if size >= 1_000.0 => format!("{:.1}k", value / 1e3),
        _ if size >= 100.0 || value.fract() == 0.0 => format!("{value:.0}"),
        _ if size >= 1.0 => format!("{value:.1}"),
        _ => format!("{value:.3}"),
    }
}

/// Formats microseconds in a suitable unit.
pub(super) fn format_micros(micros: f64) -> String {
    match micros {
        _ if !micros.is_finite() => "-".to_owned(),
        _ if micros >= 1e6 => format!("{} s", format_short(micros / 1e6)),
        _ if micros >= 1e3 => format!("{} ms", format_short(micros / 1e3)),
        _ => format!("{} µs", format_short(micros)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn nothing_that_is_text_becomes_markup() {
        let nasty = "<script>alert('x' & \"y\")</script>";
        let safe = "&lt;script&gt;alert(&#39;x&#39; &amp; &quot;y&quot;)&lt;/script&gt;";
        assert_eq!(escape_html(nasty), safe);
        let axis = || Axis { low: 0.0, high: 1.0, ticks: vec![(0.5, nasty.to_owned())] };
        let series = [Series { name: nasty, points: vec![(0.0, f64::NAN), (0.1, 0.2), (f64::INFINITY, 0.3)] }];
        let bar = Bar { name: nasty.to_owned(), parts: [f64::NAN, 1.0], text: nasty.to_owned() };
        let drawn = line_chart(nasty, &axis(), &axis(), &series) + &bar_chart(nasty, &[bar]);
        assert!(!drawn.contains("<script") && !drawn.contains("alert('"), "{drawn}");
        assert_eq!(drawn.matches(safe).count(), 8);
        assert!(!drawn.contains("inf") && drawn.matches("points=\"").count() == 1, "{drawn}");
    }

    #[test]
    fn numbers_are_short() {
        let all = [0.0, 0.25, 3.0, 3.25, 150.5, 1_500.0, 25_000.0, 3e7].map(format_short);
        assert_eq!(all.join(" "), "0 0.250 3 3.2 150 1.5k 25k 30M");
        assert_eq!([90.0, 1_500.0, 2e6].map(format_micros).join(" "), "90 µs 1.5 ms 2 s");
    }

    #[test]
    fn marks_are_round_and_within_the_axis() {
        let texts = |axis: &Axis| Vec::from_iter(axis.ticks.iter().map(|(_, label)| label.as_str())).join(" ");
        assert_eq!(texts(&Axis::linear(18_000.0, "/s")), "0/s 5.0k/s 10k/s 15k/s");
        assert_eq!(texts(&Axis::linear(0.0, "")), "0 0.250 0.500 0.750 1");
        assert_eq!(texts(&Axis::logarithmic(80.0, 20_000.0, format_micros)), "10 µs 100 µs 1 ms 10 ms 100 ms");
    }
}
