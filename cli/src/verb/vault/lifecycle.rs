//! Says what a bucket's versions and expiry rules mean for a vault, and names the cure.

use tresor_proto::v1;

use crate::human;

/// The rule that lets a bucket with versions shrink.
const CURE: &str = "add a lifecycle rule that expires noncurrent versions";

/// Warnings for whoever has just given a vault a store.
pub(super) fn warnings(vault: &v1::Vault) -> Vec<String> {
    let versioned = vault.versioned.iter().map(|url| {
        format!(
            "store {} keeps old versions, so deletions free no space there; {CURE}",
            human::url(url)
        )
    });
    let expiring = vault.expiring.iter().map(|url| {
        format!(
            "store {} has an expiry rule, which will delete objects that recovery points need; remove the rule",
            human::url(url)
        )
    });
    expiring.chain(versioned).collect()
}

/// The end of a sentence about deleted objects. None if no store keeps versions.
pub(super) fn versions_stay(versioned: &[String]) -> Option<String> {
    let urls: Vec<String> = versioned.iter().map(|url| human::url(url)).collect();
    (!urls.is_empty()).then(|| {
        format!(
            "the old versions stay in {} until a lifecycle rule for noncurrent versions removes them",
            urls.join(", ")
        )
    })
}
