//! Resolves `ITEM@TIME`. A time without a zone is local, but the cluster may be in another zone, so requests carry an absolute timestamp.

use jiff::Timestamp;
use jiff::tz::TimeZone;
use tresor_cli_base::app::App;
use tresor_cli_base::cluster::{Cluster, ClusterError, Refusal};
use tresor_cli_base::error::CliError;
use tresor_coordinator::view::fields::parse_moment;
use tresor_proto::{some, v1};
use tresor_vocabulary::failure::Kind;
use tresor_vocabulary::shell;

/// Resolves a point's name for a request. Several vaults may have the same item, so the chosen vault decides.
pub async fn named_point(app: &App, cluster: &Cluster, text: &str) -> Result<String, CliError> {
    let vault = app.meant_vault(cluster)?;
    if !vault.is_empty()
        && let Some((item, time)) = of_vault(cluster, &vault, text).await
    {
        let is_named = !app.cluster_vault(None).is_empty();
        // A bare name means the source item while that exists, also if a home's default vault has its copies.
        let source = match some(item.copy_of).filter(|_| !is_named) {
            Some(source) => cluster.find_item(&source, "").await?,
            None => None,
        };
        let name = source.map_or(item.id, |source| source.id) + time;
        let name = named(cluster, &name).await?;
        check_time(cluster, text, &name).await?;
        if is_named && !item.copies.is_empty() {
            check_vault(cluster, text, &name, &item.spec.unwrap_or_default().vault).await?;
        }
        return Ok(name);
    }
    named(cluster, text).await
}

/// Rejects `ITEM@TIME` if the item has no point that old. The error repeats the user's input, because the node would show the item's id.
async fn check_time(cluster: &Cluster, text: &str, name: &str) -> Result<(), CliError> {
    let Some((item, time)) = text.rsplit_once('@').filter(|_| name.contains('@')) else {
        return Ok(());
    };
    match cluster.get_point(name).await {
        Err(ClusterError::Refused(refusal)) if refusal.kind == Kind::Missing => {
            let refusal = Refusal {
                message: format!("{item} has no point from {time} or earlier"),
                hint: format!("`tresor point list {}` lists its points", shell::word(item)),
                ..*refusal
            };
            Err(ClusterError::from(Box::new(refusal)).into())
        }
        // Other errors appear when the command uses the point.
        _ => Ok(()),
    }
}

/// ◆ The cluster also searches an item's backup copies. A user who names one vault must not remove a point of another.
async fn check_vault(cluster: &Cluster, text: &str, name: &str, vault: &str) -> Result<(), CliError> {
    match cluster.get_point(name).await {
        Ok(point) if point.vault != vault => Err(CliError::usage_hint(
            format!(
                "{text} means a backup copy in vault {}, and no point of vault {vault}",
                point.vault
            ),
            "leave out --vault, or give the id of a point",
        )),
        _ => Ok(()),
    }
}

/// The item that `text` names in this vault, and the `@TIME` that follows its name.
async fn of_vault<'t>(cluster: &Cluster, vault: &str, text: &'t str) -> Option<(v1::Item, &'t str)> {
    // Other errors appear when the command asks for the point.
    let item = async |name: &str| cluster.find_item(name, vault).await.ok().flatten();
    if let Some(item) = item(text).await {
        return Some((item, ""));
    }
    let (name, time) = text.split_at(text.rfind('@')?);
    Some((item(name).await?, time))
}

async fn named(cluster: &Cluster, text: &str) -> Result<String, CliError> {
    let Some(absolute) = with_moment(text, &TimeZone::system()) else {
        return Ok(text.to_owned());
    };
    // A name may contain `@`. An item with that whole name takes precedence over `ITEM@TIME`.
    let item = cluster.find_item(text, "").await?;
    Ok(item.map_or(absolute, |_| text.to_owned()))
}

/// Replaces the time in `ITEM@TIME` by an absolute timestamp. None if the text has no time, or an absolute one already.
fn with_moment(text: &str, zone: &TimeZone) -> Option<String> {
    let (item, time) = text.rsplit_once('@')?;
    if time.trim().parse::<Timestamp>().is_ok() {
        return None;
    }
    parse_moment(time, zone).map(|moment| format!("{item}@{moment}"))
}

#[cfg(test)]
#[expect(clippy::unwrap_used, reason = "a failed unwrap is a failed test")]
mod tests {
    use super::*;

    #[test]
    fn a_time_without_a_zone_is_this_machines() {
        let berlin = TimeZone::fixed(jiff::tz::offset(1));
        let at = |text| with_moment(text, &berlin);
        assert_eq!(
            at("web@2026-03-10 03:00").unwrap(),
            "web@2026-03-10T02:00:59.999999999Z"
        );
        assert_eq!(at("a@b@2026-03-10").unwrap(), "a@b@2026-03-10T22:59:59.999999999Z");
        for text in [
            "web",
            "web@2026-03-10T03:00:00Z",
            "web@2026-03-10T03:00:00+02:00",
            "root@host",
            "abcdef",
        ] {
            assert_eq!(at(text), None, "{text}");
        }
    }
}
