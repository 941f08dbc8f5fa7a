//! A vault's daily growth, and the use of its quota.

use std::fmt::Write as _;

use jiff::civil::Date;
use tresor_proto::v1::GrowthDay;
use tresor_vocabulary::human;

/// Distance between days, in SVG units.
const STEP: usize = 21;
/// Days that fit. The newest is on the right.
const ROOM: usize = 30;
/// Room for the labels of the scale.
const LEFT: usize = 70;
const WIDTH: usize = LEFT + ROOM * STEP;
/// The baseline of the bars.
const FOOT: f64 = 132.0;
const HIGHEST: f64 = 120.0;
/// `tresor status` warns from the same percentage on.
const QUOTA_NEAR: f64 = 80.0;

pub(crate) fn growth(days: &[GrowthDay]) -> String {
    let most = days.iter().map(|day| day.bytes).max().unwrap_or(0).max(1);
    let mut text = format!(
        "<svg class=\"chart growth\" viewBox=\"0 0 {WIDTH} {}\" role=\"img\" aria-label=\"Data added each day, at most {}\">",
        FOOT + 24.0,
        human::size(most)
    );
    let height = |bytes: u64| HIGHEST * bytes as f64 / most as f64;
    for bytes in [0, most / 2, most] {
        let y = FOOT - height(bytes);
        let _ = write!(
            text,
            "<path class=\"grid\" d=\"M{LEFT} {y:.1}H{WIDTH}\"/><text class=\"end\" x=\"{}\" y=\"{:.1}\">{}</text>",
            LEFT - 6,
            y + 4.0,
            human::size(bytes)
        );
    }
    for (age, day) in days.iter().rev().take(ROOM).enumerate() {
        let (x, tall) = (WIDTH - (age + 1) * STEP, height(day.bytes).ceil());
        let date = day
            .day
            .parse::<Date>()
            .map(|date| date.strftime("%-d %b").to_string())
            .unwrap_or_default();
        let _ = write!(
            text,
            "<rect class=\"f-link\" x=\"{x}\" y=\"{}\" width=\"{}\" height=\"{tall}\"><title>{date}: {}</title></rect>",
            FOOT - tall,
            STEP - 4,
            human::size(day.bytes)
        );
        if age.is_multiple_of(7) {
            let _ = write!(
                text,
                "<text class=\"end\" x=\"{}\" y=\"{}\">{date}</text>",
                x + STEP,
                FOOT + 19.0
            );
        }
    }
    text + "</svg>"
}

/// `limit` is above zero.
pub(crate) fn quota(used: u64, limit: u64) -> String {
    let percent = (100.0 * used as f64 / limit as f64).floor();
    let tone = match percent {
        100.0.. => "bad",
        QUOTA_NEAR.. => "warn",
        _ => "link",
    };
    format!(
        "<svg class=\"share\" role=\"img\" aria-label=\"{percent} % of the quota\"><rect class=\"f-line\" width=\"100%\" height=\"100%\"/>\
         <rect class=\"f-{tone}\" width=\"{}%\" height=\"100%\"/></svg>",
        percent.min(100.0)
    )
}
