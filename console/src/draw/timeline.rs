//! The timeline of an item's recovery points.
//!
//! The scale gets finer to the right: a year, eight weeks, two weeks, two days. Each section is linear, so gaps are easy to see.

use std::fmt::Write as _;

use jiff::{SignedDuration, Timestamp};

use crate::escape;
use crate::labels::many;

#[derive(Debug, Clone)]
pub(crate) struct Dot {
    pub(crate) time: Timestamp,
    pub(crate) label: String,
    pub(crate) url: String,
    pub(crate) is_held: bool,
    pub(crate) is_damaged: bool,
    pub(crate) is_chosen: bool,
}

const WIDTH: f64 = 1280.0;
const Y: f64 = 44.0;
const NOW: f64 = 1268.0;
/// The sections: label, start in days before now, left x and right x.
const PARTS: [(&str, i64, f64, f64); 4] = [
    ("last 2 days", 2, 800.0, NOW),
    ("2 weeks", 14, 500.0, 786.0),
    ("8 weeks", 56, 250.0, 486.0),
    ("a year", 365, 12.0, 236.0),
];
/// Minimum distance between points. Of two closer ones, only the newer is drawn.
const APART: f64 = 9.0;
/// Width of the label `now`.
const WORD: f64 = 32.0;

/// The sections, newest first: start time, end time, left x and right x.
struct Scale(Vec<(i64, i64, f64, f64)>);

impl Scale {
    /// Extends the oldest section to `oldest` if needed.
    fn new(now: Timestamp, oldest: Timestamp) -> Self {
        let mut end = now.as_second();
        let part = |(_, days, left, right): &(&str, i64, f64, f64)| {
            let start = now.as_second() - SignedDuration::from_hours(24 * days).as_secs();
            (start, std::mem::replace(&mut end, start), *left, *right)
        };
        let mut parts: Vec<_> = PARTS.iter().map(part).collect();
        if let Some(last) = parts.last_mut() {
            last.0 = last.0.min(oldest.as_second());
        }
        Self(parts)
    }

    fn x(&self, time: Timestamp) -> f64 {
        let time = time.as_second();
        let part = self.0.iter().find(|(start, ..)| time >= *start);
        let Some((start, end, left, right)) = part else {
            return PARTS[3].2;
        };
        // A clock may be ahead.
        let share = (time - start) as f64 / (end - start).max(1) as f64;
        left + share.min(1.0) * (right - left)
    }
}

/// Draws an item's points, given newest first. `misses` are the times and errors of failed backups.
/// `newest` is the newest point's formatted time, and `is_safe` says whether that point is recent enough.
pub(crate) fn timeline(
    dots: &[Dot],
    misses: &[(Timestamp, String)],
    newest: &str,
    is_safe: bool,
    now: Timestamp,
) -> String {
    let Some((first, last)) = dots.first().zip(dots.last()) else {
        return String::new();
    };
    let scale = Scale::new(now, last.time);
    let mut text = format!(
        "<svg viewBox=\"0 0 {WIDTH} 92\" role=\"group\" aria-label=\"{}, the newest from {}\">",
        many(dots.len() as u64, "recovery point"),
        escape::html(newest)
    );
    for (name, _, left, right) in PARTS {
        let name = match name {
            "a year" if scale.0[3].0 < now.as_second() - 366 * 24 * 3600 => "before",
            name => name,
        };
        let _ = write!(
            text,
            "<rect class=\"f-line\" x=\"{left}\" y=\"{}\" width=\"{}\" height=\"3\"/><text class=\"mid\" x=\"{}\" y=\"86\">{name}</text>",
            Y - 1.5,
            right - left,
            (left + right) / 2.0
        );
    }
    let newest_x = scale.x(first.time);
    if !is_safe {
        let _ = write!(
            text,
            "<rect class=\"gap\" x=\"{newest_x:.1}\" y=\"26\" width=\"{:.1}\" height=\"36\" rx=\"4\"/>",
            NOW - newest_x
        );
    }
    let mut before = f64::MAX;
    for dot in dots {
        let x = scale.x(dot.time);
        if before - x < APART && !dot.is_held && !dot.is_chosen {
            continue;
        }
        before = x;
        write_dot(&mut text, dot, x);
    }
    for (time, why) in misses {
        let _ = write!(
            text,
            "<g><title>{}</title><path class=\"miss\" d=\"M{:.1} {}l10 10m0 -10l-10 10\"/></g>",
            escape::html(why),
            scale.x(*time) - 5.0,
            Y - 5.0
        );
    }
    if newest_x + 11.0 < NOW - WORD {
        let _ = write!(text, "<text class=\"end\" x=\"{NOW}\" y=\"16\">now</text>");
    }
    let _ = write!(
        text,
        "<text class=\"end strong\" x=\"{:.1}\" y=\"16\">{}</text></svg>",
        (newest_x + 11.0).clamp(100.0, NOW),
        escape::html(newest)
    );
    text
}

fn write_dot(text: &mut String, dot: &Dot, x: f64) {
    let label = escape::html(&dot.label);
    let _ = write!(text, "<a href=\"{}\" aria-label=\"{label}\">", escape::html(&dot.url));
    if dot.is_chosen {
        let _ = write!(text, "<circle class=\"ring\" cx=\"{x:.1}\" cy=\"{Y}\" r=\"11.5\"/>");
    }
    let state = if dot.is_damaged { " damaged" } else { "" };
    let _ = match dot.is_held {
        true => write!(
            text,
            "<rect class=\"dot held{state}\" x=\"{:.1}\" y=\"{}\" width=\"14\" height=\"14\"><title>{label}</title></rect>",
            x - 7.0,
            Y - 7.0
        ),
        false => write!(
            text,
            "<circle class=\"dot{state}\" cx=\"{x:.1}\" cy=\"{Y}\" r=\"7.5\"><title>{label}</title></circle>"
        ),
    };
    text.push_str("</a>");
}

#[cfg(test)]
#[expect(clippy::unwrap_used, reason = "a failed unwrap is a failed test")]
mod tests {
    use super::*;

    fn now() -> Timestamp {
        "2026-12-21T02:12:00Z".parse().unwrap()
    }

    fn dot(hours: i64) -> Dot {
        Dot {
            time: now() - SignedDuration::from_hours(hours),
            label: format!("{hours} h"),
            url: format!("/item?point={hours}"),
            is_held: false,
            is_damaged: false,
            is_chosen: false,
        }
    }

    #[test]
    fn time_gets_finer_to_the_right() {
        let oldest = now() - SignedDuration::from_hours(24 * 365);
        let scale = Scale::new(now(), oldest);
        let x = |hours: i64| scale.x(now() - SignedDuration::from_hours(hours)).round();
        assert_eq!([x(0), x(24), x(48)], [1268.0, 1034.0, 800.0]);
        assert_eq!([x(14 * 24), x(56 * 24), x(365 * 24)], [500.0, 250.0, 12.0]);
        assert_eq!(x(-5), 1268.0, "a clock may be ahead");
        let older = Scale::new(now(), now() - SignedDuration::from_hours(24 * 3650));
        let at = older.x(now() - SignedDuration::from_hours(24 * 3650));
        assert_eq!(at.round(), 12.0, "nothing is left of the line");
    }

    #[test]
    fn a_thousand_points_are_a_small_drawing_and_none_that_is_held_is_missing() {
        let mut dots: Vec<Dot> = (0..1000).map(|at| dot(at * 8)).collect();
        dots[997].is_held = true;
        let svg = timeline(&dots, &[], "20 Dec 22:30", true, now());
        assert!(svg.contains("1,000 recovery points"), "{svg}");
        assert!(
            svg.contains("/item?point=7976\"") && svg.len() < 40_000,
            "{}",
            svg.len()
        );
        assert!(!svg.contains("\"gap\""));
    }

    #[test]
    fn what_is_missing_is_seen_and_names_stay_text() {
        let misses = [(now() - SignedDuration::from_mins(40), String::from("<b>silent</b>"))];
        let svg = timeline(&[dot(4)], &misses, "22:30", false, now());
        assert!(svg.contains("\"gap\"") && svg.contains("&lt;b&gt;silent"), "{svg}");
        assert_eq!(timeline(&[], &misses, "", false, now()), "");
    }
}
