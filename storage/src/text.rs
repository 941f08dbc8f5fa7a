//! Reads text files as other programs save them: with a byte order mark, or in UTF-16, as PowerShell on Windows writes them.

use zeroize::Zeroizing;

enum Encoding {
    Utf8,
    /// The function reads a code unit in the file's byte order.
    Utf16(fn([u8; 2]) -> u16),
}

/// Detects the encoding, and strips the byte order mark.
fn told(bytes: &[u8]) -> (Encoding, &[u8]) {
    match bytes {
        [0xef, 0xbb, 0xbf, text @ ..] => (Encoding::Utf8, text),
        [0xff, 0xfe, text @ ..] => (Encoding::Utf16(u16::from_le_bytes), text),
        [0xfe, 0xff, text @ ..] => (Encoding::Utf16(u16::from_be_bytes), text),
        // Without a byte order mark, a NUL byte shows UTF-16: our files begin with an ASCII character, and contain no NUL.
        [1..=u8::MAX, 0, ..] => (Encoding::Utf16(u16::from_le_bytes), bytes),
        [0, 1..=u8::MAX, ..] => (Encoding::Utf16(u16::from_be_bytes), bytes),
        _ => (Encoding::Utf8, bytes),
    }
}

/// The text of a file, without a byte order mark. Invalid characters become [`char::REPLACEMENT_CHARACTER`], and
/// callers that cannot check the text otherwise look for it. The text is cleared from memory when dropped.
pub fn decode(bytes: &[u8]) -> Zeroizing<String> {
    match told(bytes) {
        (Encoding::Utf8, text) => Zeroizing::new(String::from_utf8_lossy(text).into_owned()),
        (Encoding::Utf16(unit), text) => {
            let (pairs, rest) = text.as_chunks::<2>();
            // Reserve the full capacity, because a reallocation would leave copies of a secret in memory.
            let mut decoded = Zeroizing::new(String::with_capacity(text.len() * 3 / 2 + 3));
            let chars = char::decode_utf16(pairs.iter().map(|pair| unit(*pair)));
            decoded.extend(chars.map(|c| c.unwrap_or(char::REPLACEMENT_CHARACTER)));
            if !rest.is_empty() {
                decoded.push(char::REPLACEMENT_CHARACTER);
            }
            decoded
        }
    }
}

/// The input is neither valid UTF-8 nor valid UTF-16.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("line {line} is neither UTF-8 nor UTF-16: save the file as UTF-8")]
pub struct NotText {
    /// The first invalid line, counted from 1.
    pub line: usize,
}

/// Like [`decode`], but fails at the first invalid character.
pub fn decode_whole(bytes: &[u8]) -> Result<Zeroizing<String>, NotText> {
    let text = decode(bytes);
    let wrong = match told(bytes) {
        // The text itself may contain the replacement character.
        (Encoding::Utf8, bytes) => std::str::from_utf8(bytes).err().map(|error| error.valid_up_to()),
        (Encoding::Utf16(_), _) => text.find(char::REPLACEMENT_CHARACTER),
    };
    match wrong {
        // The bytes before the error are the same in the input and the decoded text.
        Some(at) => Err(NotText {
            line: text.as_bytes()[..at].iter().filter(|byte| **byte == b'\n').count() + 1,
        }),
        None => Ok(text),
    }
}

/// The code point of the first confusable or invisible character, such as `U+00A0`. Such characters are pasted from web
/// pages, terminals and fixed-width fields. Characters that join letters or emojis do not count.
pub fn look_alike(text: &str) -> Option<String> {
    let is_one = |c: &char| match c {
        ' ' => false,
        '\u{ad}'
        | '\u{200b}'
        | '\u{200e}'
        | '\u{200f}'
        | '\u{202a}'..='\u{202e}'
        | '\u{2060}'..='\u{2064}'
        | '\u{feff}' => true,
        // Dashes and quotes.
        '\u{2010}'..='\u{2015}' | '\u{2018}'..='\u{201f}' => true,
        c => c.is_control() || c.is_whitespace(),
    };
    text.chars().find(is_one).map(|c| format!("U+{:04X}", u32::from(c)))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn utf16(text: &str, unit: fn(u16) -> [u8; 2]) -> Vec<u8> {
        text.encode_utf16().flat_map(unit).collect()
    }

    #[test]
    fn a_text_is_the_same_however_it_was_saved() {
        let text = "schlüssel 🔑\r\n";
        let marked = format!("\u{feff}{text}");
        for bytes in [
            text.as_bytes().to_vec(),
            marked.as_bytes().to_vec(),
            utf16(&marked, u16::to_le_bytes),
            utf16(&marked, u16::to_be_bytes),
            utf16(text, u16::to_le_bytes),
            utf16(text, u16::to_be_bytes),
        ] {
            assert_eq!(*decode(&bytes), *text, "{bytes:x?}");
        }
        assert_eq!(*decode(b""), *"");
    }

    #[test]
    fn what_is_no_character_is_seen_in_the_text() {
        for bytes in [
            &b"schl\xfcssel"[..],
            b"\xff\xfea\0b",
            b"\xff\xfe\x00\xd8",
            b"\xef\xbb\xbf\xff",
        ] {
            assert!(decode(bytes).contains(char::REPLACEMENT_CHARACTER), "{bytes:x?}");
        }
    }

    #[test]
    fn a_character_that_looks_like_another_one_or_like_nothing_is_named() {
        for (text, found) in [
            ("correct horse", None),
            ("schl\u{fc}ssel schlu\u{308}ssel 底牢 👨\u{200d}🎨 ✅ \"'-", None),
            ("correct\u{a0}horse", Some("U+00A0")),
            ("\u{1b}[32mhorse", Some("U+001B")),
            ("horse\0", Some("U+0000")),
            ("hor\u{200b}se", Some("U+200B")),
            ("\u{201c}horse\u{201d}", Some("U+201C")),
        ] {
            assert_eq!(look_alike(text).as_deref(), found, "{text:?}");
        }
    }

    #[test]
    fn what_must_be_text_is_refused_with_the_line_that_is_none() {
        assert_eq!(decode_whole(b"a\nb\nschl\xfcssel").err(), Some(NotText { line: 3 }));
        assert_eq!(decode_whole(b"\xff\xfea\0\n\0b").err(), Some(NotText { line: 2 }));
        let seen_before = "# f\u{fffd}r\n";
        assert_eq!(
            decode_whole(seen_before.as_bytes()).as_deref().map(String::as_str),
            Ok(seen_before)
        );
    }
}
