//! Bounds the depth and the number of values of a JSON text. The caller bounds its bytes.

/// Our requests nest five levels deep.
const DEPTH_MAX: usize = 32;
/// A small object takes a kilobyte in memory. The largest request names a thousand vaults.
const VALUES_MAX: usize = 32_768;

/// The limit that a JSON text exceeds.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum JsonLimitError {
    /// Too many nested arrays and objects.
    #[error("JSON may nest at most {DEPTH_MAX} levels deep")]
    Depth,
    /// Too many elements and members.
    #[error("JSON may have at most {VALUES_MAX} values")]
    Values,
}

/// Checks the limits without allocating. Syntax errors are left to the parser, which stops at the first one.
pub fn check(text: &[u8]) -> Result<(), JsonLimitError> {
    let (mut depth, mut values, mut is_in_string) = (0_usize, 0, false);
    let mut bytes = text.iter();
    while let Some(byte) = bytes.next() {
        match byte {
            b'"' => is_in_string = !is_in_string,
            b'\\' if is_in_string => _ = bytes.next(),
            _ if is_in_string => {}
            b'[' | b'{' => {
                depth += 1;
                values += 1;
            }
            b']' | b'}' => depth = depth.saturating_sub(1),
            b',' => values += 1,
            _ => {}
        }
        if depth > DEPTH_MAX {
            return Err(JsonLimitError::Depth);
        }
        if values > VALUES_MAX {
            return Err(JsonLimitError::Values);
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn depth_and_values_count_only_outside_strings() {
        let nested = |depth| "[".repeat(depth) + &"]".repeat(depth);
        let list = |values| format!("[{}]", vec!["0"; values].join(","));
        for (text, expected) in [
            (nested(DEPTH_MAX), Ok(())),
            (nested(DEPTH_MAX + 1), Err(JsonLimitError::Depth)),
            (list(VALUES_MAX), Ok(())),
            (list(VALUES_MAX + 1), Err(JsonLimitError::Values)),
            (format!(r#"["\"{}"]"#, nested(99)), Ok(())),
            (format!(r#"["\\", {}]"#, nested(99)), Err(JsonLimitError::Depth)),
        ] {
            assert_eq!(check(text.as_bytes()), expected);
        }
    }
}
