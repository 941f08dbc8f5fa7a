//! Warnings about bucket versioning and expiry rules, with their remedies.

use tresor_proto::v1;
use tresor_vocabulary::human;

/// What garbage collection needs in a versioned bucket.
const CURE: &str = "garbage collection purges noncurrent versions if the workers may list and delete them";

/// Warnings to print after a store was added to a vault.
pub(super) fn warnings(vault: &v1::Vault) -> Vec<String> {
    let versioned = vault
        .versioned
        .iter()
        .map(|url| format!("store {} keeps old versions; {CURE}", human::url(url)));
    let expiring = vault.expiring.iter().map(|url| {
        format!(
            "store {} has an expiry rule, which will delete objects that recovery points need; remove the rule",
            human::url(url)
        )
    });
    expiring.chain(versioned).collect()
}

/// A clause saying that old versions of deleted objects remain. `None` if no store is versioned.
pub(super) fn versions_stay(versioned: &[String]) -> Option<String> {
    let urls: Vec<String> = versioned.iter().map(|url| human::url(url)).collect();
    (!urls.is_empty()).then(|| {
        format!(
            "the old versions stay in {} until garbage collection or a lifecycle rule purges them",
            urls.join(", ")
        )
    })
}
