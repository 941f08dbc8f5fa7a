//! The points that a retention keeps in the long run: one row for each rule, on a logarithmic scale of age.

use std::fmt::Write as _;

use crate::labels::many;
use crate::pickers::Period;

const WIDTH: f64 = 400.0;
/// Room for the names of the rules.
const LEFT: f64 = 64.0;
const RIGHT: f64 = WIDTH - 14.0;
const ROW: f64 = 32.0;
/// Minimum distance between points. Of two closer ones, only the newer is drawn.
const APART: f64 = 2.0;
/// The marks of the scale, in hours.
const MARKS: [(f64, &str); 6] = [
    (1.0, "hour"),
    (24.0, "day"),
    (168.0, "week"),
    (730.0, "month"),
    (8766.0, "year"),
    (87_660.0, "10 years"),
];

/// `about 14 days`
fn reach(hours: f64) -> String {
    let (length, unit) = match hours {
        ..48.0 => (1.0, "hour"),
        ..1200.0 => (24.0, "day"),
        ..17_000.0 => (730.0, "month"),
        _ => (8766.0, "year"),
    };
    format!("about {}", many((hours / length).round().max(1.0) as u64, unit))
}

/// `interval` is the usual time between two backups, in hours. A rule cannot keep its points closer together than that.
pub(crate) fn kept(rules: &[(Period, u32)], interval: f64) -> String {
    let spacing = |period: &Period| f64::from(period.hours).max(interval);
    let Some(oldest) = rules
        .iter()
        .map(|(period, count)| spacing(period) * f64::from(*count))
        .reduce(f64::max)
    else {
        return String::new();
    };
    let newest = rules.iter().map(|(period, _)| spacing(period)).fold(f64::MAX, f64::min);
    let x = |hours: f64| RIGHT - (RIGHT - LEFT) * (hours / newest).ln_1p() / (oldest / newest).ln_1p();
    let foot = ROW * rules.len() as f64;
    let mut text = format!(
        "<svg class=\"chart kept\" viewBox=\"0 0 {WIDTH} {}\" role=\"img\" aria-label=\"The kept points reach back {}\">",
        foot + 20.0,
        reach(oldest)
    );
    let marks = MARKS
        .into_iter()
        .filter(|(hours, _)| (newest..=oldest * 1.01).contains(hours));
    for (hours, name) in marks.chain([(0.0, "now")]) {
        let _ = write!(
            text,
            "<path class=\"grid\" d=\"M{0:.1} 0V{foot}\"/><text class=\"mid\" x=\"{0:.1}\" y=\"{1}\">{name}</text>",
            x(hours),
            foot + 14.0
        );
    }
    for (row, (period, count)) in rules.iter().enumerate() {
        let y = ROW * row as f64 + 22.0;
        let _ = write!(
            text,
            "<text class=\"strong\" x=\"0\" y=\"{}\">{}</text><text class=\"end\" x=\"{RIGHT}\" y=\"{}\">{} over {}</text>",
            y + 4.0,
            period.label,
            y - 9.0,
            many(u64::from(*count), "point"),
            reach(spacing(period) * f64::from(*count))
        );
        let mut before = f64::MAX;
        for age in (0..*count).map(|number| x(spacing(period) * f64::from(number))) {
            if before - age >= APART {
                before = age;
                let _ = write!(text, "<circle class=\"f-link\" cx=\"{age:.1}\" cy=\"{y}\" r=\"3\"/>");
            }
        }
    }
    text + "</svg>"
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::pickers::RetentionPicker;

    fn drawn(retention: &str, interval: f64) -> String {
        kept(&RetentionPicker::rules(retention).expect("it is a retention"), interval)
    }

    #[test]
    fn each_kept_point_is_a_dot_and_rare_backups_reach_further_back() {
        let nightly = drawn("daily 14, monthly 12", 24.0);
        assert_eq!(nightly.matches("<circle").count(), 26);
        assert!(
            nightly.contains("14 points over about 14 days") && nightly.contains("back about 12 months"),
            "{nightly}"
        );
        assert!(drawn("daily 7", 168.0).contains("7 points over about 49 days"));
        assert_eq!(drawn("", 24.0), "");
    }
}
