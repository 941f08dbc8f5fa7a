//! A stacked bar of all items by state.

use std::fmt::Write as _;

use tresor_vocabulary::values::ItemState;

use crate::labels::{Appearance, count};

/// Minimum width of a segment, in percent, so that a single item is visible.
const LEAST: f64 = 0.9;
/// Gap between segments, in percent.
const GAP: f64 = 0.2;

/// Draws the item count of each state. Each count is above zero.
pub(crate) fn share(states: &[(ItemState, u64)]) -> String {
    let all: u64 = states.iter().map(|(_, number)| number).sum();
    if all == 0 {
        return String::new();
    }
    let width = |number: u64| (100.0 * number as f64 / all as f64).max(LEAST);
    let mut widths: Vec<f64> = states.iter().map(|(_, number)| width(*number)).collect();
    // The widest segment shrinks to make up for minimum widths and gaps.
    let gaps = GAP * (states.len() - 1) as f64;
    let excess = widths.iter().sum::<f64>() + gaps - 100.0;
    if let Some(widest) = widths.iter_mut().max_by(|a, b| a.total_cmp(b)) {
        *widest -= excess;
    }
    let said: Vec<String> = states
        .iter()
        .map(|(standing, number)| format!("{} {}", count(*number), standing.word()))
        .collect();
    let mut text = format!("<svg class=\"share\" role=\"img\" aria-label=\"{}\">", said.join(", "));
    let mut x = 0.0;
    for ((standing, _), width) in states.iter().zip(widths) {
        let tone = standing.tone();
        let _ = write!(
            text,
            "<rect class=\"f-{tone}\" x=\"{x:.2}%\" width=\"{width:.2}%\" height=\"100%\"/>"
        );
        x += width + GAP;
    }
    text.push_str("</svg>");
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_item_of_many_is_seen() {
        let svg = share(&[(ItemState::Ok, 99_999), (ItemState::Never, 1)]);
        assert!(svg.contains("99,999 ok, 1 never"), "{svg}");
        assert!(svg.contains("class=\"f-good\" x=\"0.00%\" width=\"98.90%\""), "{svg}");
        assert!(
            svg.contains("class=\"f-unsaved\" x=\"99.10%\" width=\"0.90%\""),
            "{svg}"
        );
        assert_eq!(share(&[]), "");
    }
}
