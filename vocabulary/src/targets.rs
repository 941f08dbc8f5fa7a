//! File and directory names for restored disks. Pure.

/// The directory of libvirt's `default` storage pool, the usual location of VM disks.
pub const IMAGES: &str = "/var/lib/libvirt/images";

/// The longest file name, in bytes, that all relevant file systems allow.
pub const NAME_MAX: usize = 255;

/// The directory name for an item, safe against path traversal.
pub fn folder_name(item: &str) -> String {
    plain_name(item, 0, NAME_MAX)
}

/// A file name of at most `length_max` bytes, safe against path traversal. Letters, digits and `-_+@ .` stay, except a leading dot.
/// Everything else becomes `%XX`. Different names never collide if their `at` differs.
pub fn plain_name(name: &str, at: usize, length_max: usize) -> String {
    let mut plain = String::with_capacity(name.len() + 8);
    for (position, c) in name.chars().enumerate() {
        let stays = c.is_alphanumeric() || matches!(c, '-' | '_' | '+' | '@' | ' ') || (c == '.' && position > 0);
        if stays {
            plain.push(c);
        } else {
            let mut bytes = [0; 4];
            for byte in c.encode_utf8(&mut bytes).bytes() {
                plain.push_str(&format!("%{byte:02X}"));
            }
        }
    }
    if plain.is_empty() {
        plain.push('%');
    }
    if plain.len() > length_max {
        // Names may differ only in the truncated part. The number keeps them distinct.
        let end = format!("%{at}");
        let mut length = length_max - end.len();
        while !plain.is_char_boundary(length) {
            length -= 1;
        }
        plain.truncate(length);
        plain.push_str(&end);
    }
    plain
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_item_has_one_folder_and_none_above_it() {
        for (item, folder) in [
            ("web-03", "web-03"),
            ("Windows 10", "Windows 10"),
            ("..", "%2E."),
            ("../etc", "%2E.%2Fetc"),
            ("a/b", "a%2Fb"),
            ("", "%"),
        ] {
            assert_eq!(folder_name(item), folder);
        }
        assert_eq!(folder_name(&"x".repeat(300)).len(), NAME_MAX);
    }
}
