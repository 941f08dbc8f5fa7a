//! The storage classes that a store can use for packs. Each of them answers a read at once.

use serde::{Deserialize, Serialize};

/// Smaller packs stay in the bucket's default class, because S3 bills at least this size for each object of a cold class.
pub const PACK_BYTES_MIN: usize = 128 << 10;

/// The classes whose objects must be thawed before a read, by URL scheme.
const NEED_THAW: [(&str, &str); 3] = [("s3", "GLACIER"), ("s3", "DEEP_ARCHIVE"), ("az", "Archive")];

/// A storage class. The order of the variants is part of the log's format.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum StorageClass {
    S3StandardIa,
    S3OneZoneIa,
    S3IntelligentTiering,
    S3GlacierIr,
    AzureCool,
    AzureCold,
    GoogleNearline,
    GoogleColdline,
    GoogleArchive,
}

impl StorageClass {
    const ALL: [Self; 9] = [
        Self::S3StandardIa,
        Self::S3OneZoneIa,
        Self::S3IntelligentTiering,
        Self::S3GlacierIr,
        Self::AzureCool,
        Self::AzureCold,
        Self::GoogleNearline,
        Self::GoogleColdline,
        Self::GoogleArchive,
    ];

    /// The URL scheme, the provider's name for the class, and the days for which it bills an object in any case.
    fn terms(self) -> (&'static str, &'static str, i64) {
        match self {
            Self::S3StandardIa => ("s3", "STANDARD_IA", 30),
            Self::S3OneZoneIa => ("s3", "ONEZONE_IA", 30),
            Self::S3IntelligentTiering => ("s3", "INTELLIGENT_TIERING", 0),
            Self::S3GlacierIr => ("s3", "GLACIER_IR", 90),
            Self::AzureCool => ("az", "Cool", 30),
            Self::AzureCold => ("az", "Cold", 90),
            Self::GoogleNearline => ("gs", "NEARLINE", 30),
            Self::GoogleColdline => ("gs", "COLDLINE", 90),
            Self::GoogleArchive => ("gs", "ARCHIVE", 365),
        }
    }

    /// The name in the provider's API.
    pub fn name(self) -> &'static str {
        self.terms().1
    }

    /// The minimum storage duration, in milliseconds.
    pub fn billed_ms(self) -> i64 {
        self.terms().2 * 24 * 3600 * 1000
    }

    /// Whether the store at `url` has storage classes.
    pub fn is_offered_by(url: &str) -> bool {
        url.split_once("://")
            .is_some_and(|(scheme, _)| Self::ALL.iter().any(|class| class.terms().0 == scheme))
    }

    /// Finds a class of the store at `url`, in upper or lower case. The error states the rule.
    pub fn of_store(url: &str, name: &str) -> Result<Self, String> {
        let scheme = url.split_once("://").map_or("", |(scheme, _)| scheme);
        let offered = Self::ALL.into_iter().filter(|class| class.terms().0 == scheme);
        if let Some(class) = offered.clone().find(|class| class.name().eq_ignore_ascii_case(name)) {
            return Ok(class);
        }
        let offered = Vec::from_iter(offered.map(Self::name)).join(", ");
        let frozen = NEED_THAW
            .iter()
            .find(|(of, frozen)| *of == scheme && frozen.eq_ignore_ascii_case(name));
        Err(match frozen {
            _ if offered.is_empty() => String::from("only a bucket has storage classes"),
            Some((_, frozen)) => format!(
                "{frozen} needs a thaw before each read, so no backup or restore would work; use one of {offered}"
            ),
            None => format!("must be default, or one of {offered}"),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_store_takes_only_the_classes_of_its_provider_that_need_no_thaw() {
        assert_eq!(
            StorageClass::of_store("s3://b", "glacier_ir"),
            Ok(StorageClass::S3GlacierIr)
        );
        assert_eq!(
            StorageClass::of_store("gs://b", "Archive"),
            Ok(StorageClass::GoogleArchive)
        );
        for (url, name, rule) in [
            ("az://b", "ARCHIVE", "needs a thaw"),
            ("s3://b", "GLACIER", "needs a thaw"),
            ("s3://b", "DEEP_ARCHIVE", "needs a thaw"),
            ("s3://b", "Cold", "GLACIER_IR"),
            ("file:///b", "Cold", "only a bucket"),
        ] {
            assert!(
                StorageClass::of_store(url, name).is_err_and(|said| said.contains(rule)),
                "{url} {name}"
            );
        }
    }
}
