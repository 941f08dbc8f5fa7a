//! Checks a page of a listing and removes its foreign objects, before object_store parses it.
//!
//! object_store fails the whole page if one key is no valid path, such as `points//x`. Anybody who can write to the bucket can make such a key.

use object_store::path::Path;

use super::response_class::element;

/// Why a page must not end a listing.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub(super) enum PageFault {
    #[error("the listing is truncated, and has no continuation token")]
    Truncated,
    #[error("the response is not a listing")]
    Foreign,
}

/// ◆ object_store takes any XML without a continuation token for the last page. Garbage collection would delete the data of omitted points.
pub(super) fn check_page(page: &str) -> Result<(), PageFault> {
    let has_token = element(page, "NextContinuationToken").is_some_and(|token| !token.trim().is_empty());
    match element(page, "IsTruncated") {
        Some(flag) if flag.trim().eq_ignore_ascii_case("true") && !has_token => Err(PageFault::Truncated),
        None if !page.contains("ListBucketResult") && !page.contains("EnumerationResults") => Err(PageFault::Foreign),
        _ => Ok(()),
    }
}

/// XML tags of an object and of its name: first for S3 and Google, then for Azure.
const ELEMENTS: [[&str; 4]; 2] = [
    ["<Contents>", "</Contents>", "<Key>", "</Key>"],
    ["<Blob>", "</Blob>", "<Name>", "</Name>"],
];

/// Returns the page without the objects whose names are not valid paths.
pub(super) fn without_invalid_names(page: &str) -> String {
    let [open, close, name_open, name_close] = ELEMENTS[usize::from(page.contains(ELEMENTS[1][0]))];
    let mut kept = String::with_capacity(page.len());
    let mut rest = page;
    while let Some((before, from)) = rest.split_once(open)
        && let Some((object, after)) = from.split_once(close)
    {
        let name = object
            .split_once(name_open)
            .and_then(|(_, name)| name.split_once(name_close));
        // Control characters arrive as character references. No object name in a vault contains an XML entity.
        let is_valid = name.is_some_and(|(name, _)| !name.contains('&') && Path::parse(name).is_ok());
        kept.push_str(before);
        if is_valid {
            kept.extend([open, object, close]);
        }
        rest = after;
    }
    kept + rest
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_page_keeps_all_but_names_that_are_no_paths() {
        let page = |keys: &[&str]| {
            let objects = keys
                .iter()
                .map(|key| ["<Contents><Key>", key, "</Key></Contents>"].concat());
            format!("<R>{}<Next>t</Next></R>", objects.collect::<String>())
        };
        let listed = page(&["v/points//x", "v/points/a.pb", "v/points/../x", "v/Icon&#xD;", "v/b"]);
        assert_eq!(without_invalid_names(&listed), page(&["v/points/a.pb", "v/b"]));
        let blobs = "<Blobs><Blob><Name>a//b</Name></Blob><Blob><Name>a/b</Name></Blob></Blobs>";
        assert_eq!(
            without_invalid_names(blobs),
            "<Blobs><Blob><Name>a/b</Name></Blob></Blobs>"
        );
    }
}
