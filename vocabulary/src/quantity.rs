//! Parses sizes and rates with units, for options and configuration files.

/// Rate units, in bytes per second, as `value / divisor`. Bits are written with a small b, as providers do.
const UNITS: [(&str, u64, u64); 14] = [
    ("KB", 1000, 1),
    ("MB", 1_000_000, 1),
    ("GB", 1_000_000_000, 1),
    ("KiB", 1 << 10, 1),
    ("MiB", 1 << 20, 1),
    ("GiB", 1 << 30, 1),
    ("TB", 1_000_000_000_000, 1),
    ("TiB", 1 << 40, 1),
    ("B", 1, 1),
    ("kB", 1000, 1),
    ("kbit", 1000, 8),
    ("Mbit", 1_000_000, 8),
    ("Gbit", 1_000_000_000, 8),
    ("bit", 1, 8),
];

/// A rate such as `50MB/s`.
pub fn parse_rate(text: &str) -> Result<u64, String> {
    let amount = text.trim().strip_suffix("/s").and_then(parse_amount);
    amount.ok_or_else(|| format!("{text:?} is not a rate; write for instance 50MB/s, 20MiB/s or 400Mbit/s"))
}

/// Parses a size such as `4GiB`.
pub fn parse_size(text: &str) -> Result<u64, String> {
    let amount = Some(text.trim()).filter(|text| !text.ends_with("bit"));
    amount
        .and_then(parse_amount)
        .ok_or_else(|| format!("{text:?} is not a size; write for instance 4GiB"))
}

fn parse_amount(text: &str) -> Option<u64> {
    let split = text.find(|c: char| !c.is_ascii_digit() && c != '.')?;
    let (number, unit) = text.split_at(split);
    let (_, factor, divisor) = UNITS.iter().find(|(name, ..)| *name == unit.trim())?;
    let (whole, part) = number.split_once('.').unwrap_or((number, ""));
    if whole.is_empty() || whole.len() > 12 || part.len() > 3 || part.contains('.') {
        return None;
    }
    let thousandths: u64 = format!("{whole}{part:0<3}").parse().ok()?;
    let bytes = u128::from(thousandths) * u128::from(*factor) / u128::from(*divisor) / 1000;
    u64::try_from(bytes).ok()
}
