//! How S3, Azure and Google spell the requests for versions and locks, which object_store lacks. Pure.
//!
//! S3: ListObjectVersions, PutObjectRetention, HeadObject, DeleteObject. Google's XML API has the same four with other names.
//! Azure: List Blobs, Set Blob Immutability Policy, Get Blob Properties, Delete Blob.

use http::{HeaderMap, Method};
use tresor_vocabulary::lock::StoreTime;

use super::response_class::element;
use super::{Lock, PageToken, Version, is_name};

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Dialect {
    S3,
    Azure,
    Google,
}

pub(super) type Pairs = Vec<(&'static str, String)>;

/// A request without its path and signature.
#[derive(Debug, Default)]
pub(super) struct Call {
    pub(super) method: Method,
    pub(super) query: Pairs,
    pub(super) headers: Pairs,
    pub(super) body: String,
}

fn present<const N: usize>(pairs: [(&'static str, &str); N]) -> Pairs {
    pairs
        .into_iter()
        .filter(|(_, value)| !value.is_empty())
        .map(|(key, value)| (key, value.to_owned()))
        .collect()
}

impl Dialect {
    pub(super) fn list(self, prefix: &str, [name, version]: &PageToken) -> Call {
        let mut call = Call::default();
        if self == Self::Azure {
            call.query = present([
                ("restype", "container"),
                ("comp", "list"),
                ("include", "versions"),
                ("prefix", prefix),
                ("marker", name),
            ]);
            return call;
        }
        call.query = present([("prefix", prefix), ("key-marker", name), ("version-id-marker", version)]);
        call.query
            .push(("versions", String::from(if self == Self::Google { "true" } else { "" })));
        if self == Self::Google {
            call.headers = present([("x-goog-interop-list-objects-format", "enabled")]);
        }
        call
    }

    /// Returns `None` for anything but a complete page. `root` is the vault's prefix.
    pub(super) fn parse_page(self, page: &str, root: &str) -> Option<(Vec<Version>, Option<PageToken>)> {
        let (tags, [end, key, size, current, next]): (&[&str], _) = match self {
            Self::Azure => (
                &["Blob"],
                [
                    "</EnumerationResults>",
                    "Name",
                    "Content-Length",
                    "IsCurrentVersion",
                    "NextMarker",
                ],
            ),
            _ => (
                &["Version", "DeleteMarker"],
                ["</ListVersionsResult>", "Key", "Size", "IsLatest", "NextKeyMarker"],
            ),
        };
        let (page, mut entries) = (page.split_once(end)?.0, Vec::new());
        let text = |xml: &str, tag| {
            Some(
                quick_xml::escape::unescape(element(xml, tag).unwrap_or_default())
                    .ok()?
                    .into_owned(),
            )
        };
        for tag in tags {
            for rest in page.split(&format!("<{tag}>")).skip(1) {
                let (entry, is_marker) = (rest.split_once(&format!("</{tag}>"))?.0, *tag == "DeleteMarker");
                let Some(name) = element(entry, key)
                    .and_then(|key| key.strip_prefix(root))
                    .filter(|name| is_name(name))
                else {
                    continue;
                };
                let id = text(entry, "VersionId")?;
                let length = if is_marker {
                    0
                } else {
                    element(entry, size)?.parse().ok()?
                };
                entries.push(Version {
                    name: name.to_owned(),
                    created: match self {
                        Self::Azure => {
                            StoreTime::parse(&id).or_else(|| StoreTime::parse(element(entry, "Last-Modified")?))?
                        }
                        _ => StoreTime::parse(element(entry, "LastModified")?)?,
                    },
                    length,
                    // ◆ A version that seems deleted may be purged. Only Azure omits the flag of such a version.
                    is_current: id.is_empty()
                        || element(entry, current).map_or(self != Self::Azure, |flag| flag != "false"),
                    // Azure has no delete markers, so we put empty versions. No object of a vault is empty.
                    is_marker: is_marker || (self == Self::Azure && length == 0),
                    id,
                });
            }
        }
        let token = [text(page, next)?, text(page, "NextVersionIdMarker")?];
        let continues = if self == Self::Azure {
            !token[0].is_empty()
        } else {
            element(page, "IsTruncated") == Some("true")
        };
        (!continues || !token[0].is_empty()).then_some((entries, continues.then_some(token)))
    }

    pub(super) fn on_version(self, method: Method, version: &Version) -> Call {
        let key = match self {
            Self::S3 => "versionId",
            Self::Azure => "versionid",
            Self::Google => "generation",
        };
        Call {
            method,
            query: present([(key, &version.id)]),
            ..Call::default()
        }
    }

    /// The headers of a lock's mode and date, and the words for compliance and governance.
    fn lock_words(self) -> [&'static str; 4] {
        match self {
            Self::S3 => [
                "x-amz-object-lock-mode",
                "x-amz-object-lock-retain-until-date",
                "COMPLIANCE",
                "GOVERNANCE",
            ],
            Self::Azure => [
                "x-ms-immutability-policy-mode",
                "x-ms-immutability-policy-until-date",
                "Locked",
                "Unlocked",
            ],
            Self::Google => [
                "x-goog-object-lock-mode",
                "x-goog-object-lock-retain-until-date",
                "COMPLIANCE",
                "GOVERNANCE",
            ],
        }
    }

    pub(super) fn lock_headers(self, lock: Lock) -> Pairs {
        let [mode, date, compliance, governance] = self.lock_words();
        let until = match self {
            Self::Azure => lock.until.http_date(),
            _ => lock.until.to_string(),
        };
        vec![
            (
                mode,
                String::from(if lock.is_governance { governance } else { compliance }),
            ),
            (date, until),
        ]
    }

    pub(super) fn parse_lock(self, headers: &HeaderMap) -> Option<Lock> {
        let ([mode, date, compliance, _], text) = (self.lock_words(), |name| headers.get(name)?.to_str().ok());
        Some(Lock {
            until: StoreTime::parse(text(date)?)?,
            is_governance: !text(mode)?.eq_ignore_ascii_case(compliance),
        })
    }

    pub(super) fn set_lock(self, version: &Version, lock: Lock) -> Call {
        let (mut call, headers) = (self.on_version(Method::PUT, version), self.lock_headers(lock));
        if self == Self::Azure {
            call.query.push(("comp", String::from("immutabilityPolicies")));
            return Call { headers, ..call };
        }
        call.query.push(("retention", String::new()));
        call.body = format!(
            "<Retention><Mode>{}</Mode><RetainUntilDate>{}</RetainUntilDate></Retention>",
            headers[0].1, headers[1].1
        );
        call
    }
}

/// Parses a listing of versions in every dialect, for the fuzz target. The vault's prefix is `v/`.
#[cfg(any(test, feature = "testing"))]
pub fn parse_version_listing(page: &str) -> Vec<Version> {
    let pages = [Dialect::S3, Dialect::Azure, Dialect::Google].map(|dialect| dialect.parse_page(page, "v/"));
    pages.into_iter().flatten().flat_map(|(versions, _)| versions).collect()
}
