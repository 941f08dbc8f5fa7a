//! Escapes untrusted text for HTML and CSV. Pure.

use std::fmt::{self, Write};

/// The escaper of all templates (`askama.toml`).
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct Html;

impl askama::filters::Escaper for Html {
    fn write_escaped_str<W: Write>(&self, mut to: W, text: &str) -> fmt::Result {
        write_html(&mut to, text)
    }
}

/// Escapes text or a quoted attribute for HTML and SVG. Control characters become U+FFFD.
pub(crate) fn html(text: &str) -> String {
    let mut safe = String::with_capacity(text.len());
    write_html(&mut safe, text).expect("a string takes everything");
    safe
}

fn write_html(to: &mut impl Write, text: &str) -> fmt::Result {
    for c in text.chars() {
        match c {
            '&' => to.write_str("&amp;"),
            '<' => to.write_str("&lt;"),
            '>' => to.write_str("&gt;"),
            '"' => to.write_str("&quot;"),
            '\'' => to.write_str("&#39;"),
            '\n' | '\t' => to.write_char(' '),
            // Bidirectional control characters could spoof a name.
            c if c.is_control() || matches!(c, '\u{202a}'..='\u{202e}' | '\u{2066}'..='\u{2069}') => {
                to.write_char('\u{fffd}')
            }
            c => to.write_char(c),
        }?;
    }
    Ok(())
}

/// Escapes a CSV field (RFC 4180). An apostrophe precedes text that a spreadsheet would run as a formula, as OWASP advises. Numbers are exempt.
pub(crate) fn csv(field: &str) -> String {
    let is_number = field.parse::<f64>().is_ok_and(f64::is_finite);
    let is_formula = field.starts_with(['=', '+', '-', '@', '\t', '\r', '\n']) && !is_number;
    let guard = if is_formula { "'" } else { "" };
    if is_formula || field.contains(['"', ',', '\r', '\n', ';', '\t']) {
        format!("\"{guard}{}\"", field.replace('"', "\"\""))
    } else {
        field.to_owned()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn nothing_in_a_name_is_markup() {
        assert_eq!(
            html("<script>alert('x')</script> & \"q\"\u{1b}[2J\u{202e}"),
            "&lt;script&gt;alert(&#39;x&#39;)&lt;/script&gt; &amp; &quot;q&quot;\u{fffd}[2J\u{fffd}"
        );
        assert_eq!(html("größe 7 µs"), "größe 7 µs");
    }

    #[test]
    fn no_field_is_a_formula_or_ends_its_row() {
        for (field, written) in [
            ("web-03", "web-03"),
            ("a,b", "\"a,b\""),
            ("say \"so\"", "\"say \"\"so\"\"\""),
            ("two\nlines", "\"two\nlines\""),
            ("=1+1", "\"'=1+1\""),
            ("@SUM(A1)", "\"'@SUM(A1)\""),
            ("+cmd|' /C calc'!A0", "\"'+cmd|' /C calc'!A0\""),
            ("-2+3", "\"'-2+3\""),
            ("\t=1", "\"'\t=1\""),
            ("-17", "-17"),
            ("-1.5", "-1.5"),
            ("-inf", "\"'-inf\""),
            ("", ""),
        ] {
            assert_eq!(csv(field), written, "{field:?}");
        }
    }
}
