//! Failed backups by night.

use std::fmt::Write as _;

use jiff::civil::Date;
use tresor_proto::v1::Night;

use crate::labels::count;

/// Distance between nights, in SVG units.
const STEP: usize = 23;
/// Nights that fit. The newest is on the right.
const ROOM: usize = 30;
/// The baseline of the bars.
const FOOT: f64 = 76.0;
const HIGHEST: f64 = 54.0;
/// Minimum bar height, so that a night without failures is visible.
const LOWEST: f64 = 3.0;

pub(crate) fn nights(nights: &[Night]) -> String {
    let most = nights.iter().map(|night| night.failed).max().unwrap_or(0).max(1);
    let failed: u64 = nights.iter().map(|night| night.failed).sum();
    let left = ROOM.saturating_sub(nights.len());
    let (width, height) = ((left + nights.len()) * STEP, FOOT + 21.0);
    let mut text = format!(
        "<svg class=\"chart nights\" viewBox=\"0 0 {width} {height}\" role=\"img\" aria-label=\"{} failed in {} nights\">",
        count(failed),
        nights.len()
    );
    for (at, night) in nights.iter().enumerate() {
        let x = (left + at) * STEP + 1;
        let middle = x + 10;
        let tall = (HIGHEST * night.failed as f64 / most as f64).max(LOWEST);
        let tone = if night.failed > 0 { "bad" } else { "good" };
        // An unparsable date gets no label.
        let day = night.day.parse::<Date>().ok();
        let named = |form: &str| day.map(|day| day.strftime(form).to_string()).unwrap_or_default();
        let _ = write!(
            text,
            "<g><title>{}: {} failed, {} done</title><rect class=\"f-{tone}\" x=\"{x}\" y=\"{:.1}\" width=\"20\" height=\"{tall:.1}\"/>",
            named("%a %-d %b"),
            count(night.failed),
            count(night.done),
            FOOT - tall
        );
        if night.failed > 0 {
            let _ = write!(
                text,
                "<text class=\"mid strong\" x=\"{middle}\" y=\"{:.1}\">{}</text>",
                FOOT - tall - 5.0,
                count(night.failed)
            );
        }
        text.push_str("</g>");
        // Label the newest night, and every seventh before it.
        if (nights.len() - 1 - at).is_multiple_of(7) {
            let middle = middle.min(width - 24);
            let _ = write!(
                text,
                "<text class=\"mid\" x=\"{middle}\" y=\"{}\">{}</text>",
                FOOT + 17.0,
                named("%-d %b")
            );
        }
    }
    text.push_str("</svg>");
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_worst_night_is_the_highest() {
        let night = |day: &str, failed| Night {
            day: day.to_owned(),
            done: 2400,
            failed,
        };
        let svg = nights(&[night("2026-12-19", 0), night("2026-12-20", 31), night("<script>", 1)]);
        assert!(svg.contains("aria-label=\"32 failed in 3 nights\""), "{svg}");
        assert!(
            svg.contains("<title>Sun 20 Dec: 31 failed, 2,400 done</title>"),
            "{svg}"
        );
        assert!(svg.contains("height=\"54.0\"") && !svg.contains("script"), "{svg}");
        assert_eq!(svg.matches("f-good").count(), 1);
    }
}
