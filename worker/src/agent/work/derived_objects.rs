//! Objects that no restore needs. Their damage only warns, and a verify rebuilds them where it can.

use std::collections::BTreeSet;

use tresor_storage::index::segment_repair;
use tresor_storage::vault::claim::{Claim, ListedClaim};
use tresor_storage::vault::{Vault, names};
use tresor_storage::verify::{Finding, FindingKind, Level, Report};
use tresor_storage::{ErrorContext as _, Result};
use tresor_worker_pipeline::control::catalogue::read_newest_whole;
use tresor_worker_pipeline::control::stores::is_there;
use tresor_worker_pipeline::home::{PROGRAM, now};

/// Only the name of a claim fences. A corrupt one has lost its description, and no more.
pub(super) fn is_derived(finding: &Finding) -> bool {
    let folders = [
        names::INDEX,
        names::LISTS,
        names::CATALOGUE,
        names::SLOTS,
        names::CLUSTER,
    ];
    finding.kind.is_damage() && folders.iter().any(|folder| finding.object.starts_with(folder))
}

/// Rebuilds index segments and claims, and deletes the catalogues that an intact one has replaced. Returns their names.
///
/// Garbage collection writes the next pack list, and the log asks for the next catalogue.
pub(super) async fn rebuild(there: &Vault, findings: &[Finding]) -> Result<Vec<String>> {
    let mut rebuilt = Vec::new();
    let damaged = Vec::from_iter(findings.iter().filter(|finding| is_derived(finding)));
    let segments = BTreeSet::from_iter(
        damaged
            .iter()
            .filter_map(|finding| names::parse_index_segment(&finding.object)),
    );
    if !segments.is_empty() {
        rebuilt.extend(
            segment_repair::rebuild(there, &segments)
                .await?
                .into_iter()
                .map(names::index_segment),
        );
    }
    for Finding { object, kind, .. } in damaged {
        if let Some((number, cluster)) = names::parse_claim(object) {
            let claim = Claim {
                vault: there.id,
                listed: ListedClaim { number, cluster },
                holder: String::from("an unknown host"),
                claimed_at: now(),
                program: PROGRAM.to_owned(),
            };
            there
                .backend
                .overwrite(object, &[claim.encode()])
                .await
                .doing(|| format!("rebuild {object}"))?;
            rebuilt.push(object.clone());
        } else if *kind != FindingKind::Unreadable && is_replaced_catalogue(there, object).await? {
            there
                .backend
                .delete(object)
                .await
                .doing(|| format!("delete {object}"))?;
            rebuilt.push(object.clone());
        }
    }
    Ok(rebuilt)
}

/// Deletes the corrupt objects in `moved/` that no point needs, and returns their names. Each one would stop garbage collection.
///
/// ◆ The verify must just have read all points without them. Marking then keeps the same duplicates, as it does after a lost object.
/// ◆ The old pack must be gone. Without its object in `moved/`, it would count as unused.
pub(super) async fn delete_corrupt_redirects(there: &Vault, report: &Report) -> Result<Vec<String>> {
    let mut deleted = Vec::new();
    if report.level != Level::All || !report.harms_known || report.findings_more > 0 || !report.harmed().is_empty() {
        return Ok(deleted);
    }
    for Finding { object, kind, .. } in &report.findings {
        if let Some(pack) = names::parse_moved(object)
            && kind.is_damage()
            && !matches!(kind, FindingKind::Missing | FindingKind::Unreadable)
            && !is_there(there.backend.as_ref(), &names::pack(pack)).await?
        {
            there
                .backend
                .delete(object)
                .await
                .doing(|| format!("delete {object}"))?;
            deleted.push(object.clone());
        }
    }
    Ok(deleted)
}

/// ◆ The newest catalogue stays even if it is damaged. It tells the next owner that the older ones may lack holds.
async fn is_replaced_catalogue(there: &Vault, name: &str) -> Result<bool> {
    if !name.starts_with(names::CATALOGUE) {
        return Ok(false);
    }
    let newest = read_newest_whole(there).await?;
    Ok(newest.damaged.is_empty() && newest.id.is_some_and(|id| !name.starts_with(&id.object_name())))
}
