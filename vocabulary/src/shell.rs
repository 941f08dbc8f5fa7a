//! Shell quoting for suggested commands. Item names such as `Windows 10` come from files, and a command copied from a hint must still work.

/// Quotes a text as one shell word, if it needs quoting.
pub fn word(text: &str) -> String {
    let is_plain = |c: char| c.is_alphanumeric() || "/._-=:@+,".contains(c);
    if !text.is_empty() && text.chars().all(is_plain) {
        text.to_owned()
    } else {
        format!("'{}'", text.replace('\'', r"'\''"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_what_a_shell_would_change_is_quoted() {
        for (text, typed) in [
            ("web", "web"),
            ("vda=/vm/größe_1.img", "vda=/vm/größe_1.img"),
            ("Windows 10", "'Windows 10'"),
            ("it's", r"'it'\''s'"),
            ("a;b", "'a;b'"),
            ("~", "'~'"),
            ("", "''"),
        ] {
            assert_eq!(word(text), typed);
        }
    }
}
