//! Escapes file names for display. A name can be any bytes, not only UTF-8.

/// Writes invalid UTF-8 and control characters as `\xNN`, and a backslash as `\\`.
pub fn escaped(bytes: &[u8]) -> String {
    let mut text = String::with_capacity(bytes.len());
    let hex = |text: &mut String, bytes: &[u8]| bytes.iter().for_each(|byte| text.push_str(&format!(r"\x{byte:02x}")));
    for chunk in bytes.utf8_chunks() {
        for letter in chunk.valid().chars() {
            match letter {
                '\\' => text.push_str(r"\\"),
                letter if letter.is_control() => hex(&mut text, letter.encode_utf8(&mut [0; 4]).as_bytes()),
                letter => text.push(letter),
            }
        }
        hex(&mut text, chunk.invalid());
    }
    text
}

/// Reverses [`escaped`]. A backslash that starts no known escape sequence is kept.
pub fn unescaped(text: &str) -> Vec<u8> {
    let mut bytes = Vec::with_capacity(text.len());
    let mut rest = text.as_bytes();
    while let Some((&first, after)) = rest.split_first() {
        let code = after.strip_prefix(b"x").and_then(|after| after.get(..2));
        let code = code.filter(|digits| digits.iter().all(u8::is_ascii_hexdigit));
        let code = code.and_then(|digits| u8::from_str_radix(std::str::from_utf8(digits).ok()?, 16).ok());
        let (byte, length) = match (first, code) {
            (b'\\', Some(byte)) => (byte, 4),
            (b'\\', None) if after.starts_with(b"\\") => (b'\\', 2),
            _ => (first, 1),
        };
        bytes.push(byte);
        rest = &rest[length..];
    }
    bytes
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_name_can_be_read_and_comes_back() {
        for (name, text) in [
            (&b"etc/fstab"[..], "etc/fstab"),
            ("größe".as_bytes(), "größe"),
            (b"a\\x41", r"a\\x41"),
            (b"latin1-\xe4 \xc2\x9b", r"latin1-\xe4 \xc2\x9b"),
            (b"\xff\n\x1b[2J", r"\xff\x0a\x1b[2J"),
            ("\u{85}".as_bytes(), r"\xc2\x85"),
            (b"\\", r"\\"),
            (b"", ""),
        ] {
            assert_eq!(escaped(name), text);
            assert_eq!(unescaped(text), name, "{text}");
        }
        for text in [r"a\", r"\q", r"\x4", r"\xg1", r"\x+1"] {
            assert!(!unescaped(text).is_empty());
        }
    }
}
