//! Checks the lengths of texts and lists, so that no row exceeds the size that its table expects.

use std::collections::BTreeMap;

use tresor_vocabulary::ids::is_name;

use super::reply::Refusal;

/// Longest name, label or other single line, bytes.
const LINE_MAX: usize = 255;
/// Longest text of several lines, bytes.
const LINES_MAX: usize = 500;
/// Longest path, bytes: the Linux limit.
const PATH_MAX: usize = 4096;
/// Longest schedule, retention or URL, bytes. Real ones stay below a tenth of it.
pub const LONG_LINE_MAX: usize = 2048;
/// Longest wrapped key or certificate, bytes. Real ones have a few hundred.
const BLOB_MAX: usize = 64 * 1024;
/// Limit of labels on an item or a worker, for each kind of label.
const LABELS_MAX: usize = 64;
/// How many points, or other elements of a list, one entry may have. More need several entries, because every other entry waits
/// while one is applied. An entry of this size takes tens of milliseconds, and has a megabyte if it contains whole points.
pub const BATCH_MAX: usize = 10_000;

pub fn check_name(name: &str) -> Result<(), Refusal> {
    if is_name(name) {
        return Ok(());
    }
    let name: String = name.chars().take(60).collect();
    let rule = format!("{name:?} must have 2 to 50 characters: a letter, then letters, digits and hyphens");
    Err(Refusal::invalid("name", rule))
}

/// Accepts 1–255 bytes without control characters.
pub fn check_label(field: &str, name: &str) -> Result<(), Refusal> {
    if name.is_empty() || name.len() > LINE_MAX || name.chars().any(char::is_control) {
        let rule = format!("must have 1 to {LINE_MAX} bytes and no control characters");
        return Err(Refusal::invalid(field, rule));
    }
    Ok(())
}

/// Accepts 0–255 bytes without control characters.
pub fn check_line(field: &str, text: &str) -> Result<(), Refusal> {
    check_long_line(field, text, LINE_MAX)
}

pub fn check_long_line(field: &str, text: &str, max: usize) -> Result<(), Refusal> {
    if text.len() > max || text.chars().any(char::is_control) {
        let rule = format!("must have at most {max} bytes and no control characters");
        return Err(Refusal::invalid(field, rule));
    }
    Ok(())
}

pub fn check_path(field: &str, path: &str) -> Result<(), Refusal> {
    if path.is_empty() || path.len() > PATH_MAX || path.contains('\0') {
        let rule = format!("must be a path of at most {PATH_MAX} bytes");
        return Err(Refusal::invalid(field, rule));
    }
    Ok(())
}

/// Checks the length of opaque bytes.
pub fn check_blob(field: &str, bytes: &[u8]) -> Result<(), Refusal> {
    if bytes.len() > BLOB_MAX {
        return Err(Refusal::invalid(field, format!("must have at most {BLOB_MAX} bytes")));
    }
    Ok(())
}

pub fn check_count(field: &str, count: usize, max: usize) -> Result<(), Refusal> {
    if count > max {
        return Err(Refusal::invalid(field, format!("at most {max} fit")));
    }
    Ok(())
}

pub fn check_labels(field: &str, labels: &BTreeMap<String, String>) -> Result<(), Refusal> {
    check_count(field, labels.len(), LABELS_MAX)?;
    for (key, value) in labels {
        check_label(field, key)?;
        check_line(field, value)?;
    }
    Ok(())
}

/// ◆ Bounds the work of one entry.
pub fn check_batch<T>(field: &str, batch: &[T]) -> Result<(), Refusal> {
    if batch.len() > BATCH_MAX {
        let rule = format!("must be at most {BATCH_MAX}; send the rest in another request");
        return Err(Refusal::invalid(field, rule));
    }
    Ok(())
}

/// Sanitises a name from a guest or another cluster. Refusing it could lose a point.
pub fn cleaned(text: &str) -> String {
    let text: String = text.chars().filter(|c| !c.is_control()).collect();
    shortened(&text, LINE_MAX)
}

/// The lines of a text, each [`cleaned`], as many as fit into `LINES_MAX`.
pub fn cleaned_lines(text: &str) -> String {
    let mut lines = String::new();
    for line in text.lines().map(cleaned).filter(|line| !line.is_empty()) {
        if lines.len() + 1 + line.len() > LINES_MAX {
            continue;
        }
        if !lines.is_empty() {
            lines.push('\n');
        }
        lines.push_str(&line);
    }
    lines
}

/// Truncates at a character boundary, for texts that are better cut than refused.
pub fn shortened(text: &str, max: usize) -> String {
    let mut end = text.len().min(max);
    while !text.is_char_boundary(end) {
        end -= 1;
    }
    text[..end].to_owned()
}
