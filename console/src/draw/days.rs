//! An item's backup history, one mark per day.

use std::fmt::Write as _;

/// Distance between days, in SVG units.
const STEP: usize = 7;

/// Draws `Item.days`. Tall and green: a point. Short and red: a backup failed. A dot: nothing was due.
pub(crate) fn days(days: &str) -> String {
    let all = days.len();
    let made = days.matches('1').count();
    // One path per colour keeps the HTML small: a page has fifty of these charts.
    let shapes = [
        ("f-good", Some('1'), "2h5v14h-5z"),
        ("f-bad", Some('0'), "11h5v5h-5z"),
        ("f-line", None, "13h3v3h-3z"),
    ];
    let mut text = format!(
        "<svg class=\"days\" viewBox=\"0 0 {} 18\" role=\"img\" aria-label=\"{made} of {all} days have a point\">",
        all * STEP
    );
    for (class, kind, shape) in shapes {
        let is_this = |day: char| match kind {
            Some(kind) => day == kind,
            None => !matches!(day, '0' | '1'),
        };
        let mut path = String::new();
        for (at, _) in days.chars().enumerate().filter(|(_, day)| is_this(*day)) {
            let _ = write!(path, "M{} {shape}", at * STEP);
        }
        if !path.is_empty() {
            let _ = write!(text, "<path class=\"{class}\" d=\"{path}\"/>");
        }
    }
    text.push_str("</svg>");
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_day_has_its_shape() {
        let svg = days("..110");
        assert!(svg.contains("2 of 5 days have a point"), "{svg}");
        for path in [
            "<path class=\"f-good\" d=\"M14 2h5v14h-5zM21 2h5v14h-5z\"/>",
            "<path class=\"f-bad\" d=\"M28 11h5v5h-5z\"/>",
            "<path class=\"f-line\" d=\"M0 13h3v3h-3zM7 13h3v3h-3z\"/>",
        ] {
            assert!(svg.contains(path), "{svg}");
        }
    }
}
