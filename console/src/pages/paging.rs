//! Paging by the cluster's page tokens. The URL carries the tokens of earlier pages, so that the user can go back.

use crate::ask::Fields;
use crate::labels::url;

pub(super) const ROWS: u32 = 50;
const PAGE: &str = "page";

/// The token of the requested page; empty for the first.
pub(super) fn token(fields: &Fields) -> String {
    fields.all(PAGE).last().unwrap_or_default().to_owned()
}

/// The URLs of the previous and next page, empty if there is none. Both preserve the `kept` fields.
pub(super) fn links(fields: &Fields, path: &str, kept: &[&str], next: &str) -> (String, String) {
    let pages: Vec<&str> = fields.all(PAGE).collect();
    let to = |pages: &[&str]| {
        let mut all: Vec<(&str, &str)> = kept.iter().map(|name| (*name, fields.get(name))).collect();
        all.extend(pages.iter().map(|page| (PAGE, *page)));
        url(path, &all)
    };
    let back = pages.split_last().map_or_else(String::new, |(_, before)| to(before));
    let next = match next {
        "" => String::new(),
        next => to(&[pages.as_slice(), &[next]].concat()),
    };
    (back, next)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_can_go_back_page_by_page() {
        let first = Fields::parse(b"q=a+b");
        assert_eq!(token(&first), "");
        assert_eq!(
            links(&first, "/audit", &["q"], "t1"),
            (String::new(), String::from("/audit?q=a+b&page=t1"))
        );
        let third = Fields::parse(b"page=t1&page=t2");
        assert_eq!(token(&third), "t2");
        assert_eq!(
            links(&third, "/audit", &["q"], ""),
            (String::from("/audit?page=t1"), String::new())
        );
    }
}
