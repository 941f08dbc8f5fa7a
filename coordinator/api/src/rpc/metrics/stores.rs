//! The lag, traffic and costs of each store of a vault. Lag metrics exist even if no copy job ever ran. A vault's only store has no lag.

use tresor_coordinator_state::State;
use tresor_coordinator_state::backlog::ReplicationLag;
use tresor_coordinator_state::entry::Time;
use tresor_coordinator_state::stores::FIRST_STORE;
use tresor_coordinator_view::costs;
use tresor_coordinator_view::stores::store_state;
use tresor_proto::v1;
use tresor_vocabulary::ids::VaultId;

use super::page::{Page, float, seconds};

struct Row<'s> {
    vault: &'s str,
    url: &'s str,
    state: &'static str,
    behind: ReplicationLag,
    /// When the store was last fully read, or else added.
    read: Time,
}

fn stores_of<'s>(state: &'s State, vault: &'s str, id: VaultId) -> Vec<Row<'s>> {
    let row = state.stores().get(&id).filter(|row| !row.is_alone());
    let several = row.into_iter().flat_map(|row| &row.stores);
    let several = several.map(|(number, store)| Row {
        vault,
        url: &store.url,
        state: match store.away {
            Some(_) => "away",
            None => store_state(state, id, *number).word(),
        },
        behind: state.behind(id, *number),
        read: state.store_read_at(id, *number).unwrap_or(store.added),
    });
    let only = state.vaults().get(&id).filter(|_| row.is_none());
    let only = only.map(|only| Row {
        vault,
        url: &only.spec.url,
        state: store_state(state, id, state.stores().get(&id).map_or(FIRST_STORE, |row| row.main)).word(),
        behind: ReplicationLag::default(),
        read: state.read_whole_at(id).unwrap_or(only.added),
    });
    several.chain(only).collect()
}

pub(super) fn show_stores(page: &Page, state: &State, vaults: &[(&str, VaultId)], now: Time) {
    let rows = vaults.iter().flat_map(|(vault, id)| stores_of(state, vault, *id));
    let rows: Vec<Row<'_>> = rows.collect();
    let each = |name: &str, help: &str, number: &dyn Fn(&Row<'_>) -> f64| {
        let numbers = rows.iter().map(|row| ([row.vault, row.url], number(row)));
        page.gauges(name, help, ["vault", "store"], numbers);
    };
    each(
        "tresor_coordinator_store_behind_points",
        "Points of a vault that one of its stores lacks. Of a store that has to be compared with the others, all of them.",
        &|row| float(row.behind.points),
    );
    each(
        "tresor_coordinator_store_behind_bytes",
        "Bytes that backups have put into other stores of a vault, and that this one lacks.",
        &|row| float(row.behind.bytes),
    );
    each(
        "tresor_coordinator_store_behind_seconds",
        "For how long a store of a vault has lacked something that others have; 0 if it has everything.",
        &|row| seconds(row.behind.since.map_or(0, |since| now.since(since))),
    );
    each(
        "tresor_coordinator_store_read_age_seconds",
        "How long ago a verify has read all of a store of a vault, or somebody added that store.",
        &|row| seconds(now.since(row.read)),
    );
    let states = rows.iter().map(|row| ([row.vault, row.url, row.state], 1.0));
    page.gauges(
        "tresor_coordinator_store_state",
        "1 for the state of a store of a vault: whole, copying, doubted, drained, away, lost, taken over, being deleted.",
        ["vault", "store", "state"],
        states,
    );
    show_costs(page, state, vaults);
}

fn show_costs(page: &Page, state: &State, vaults: &[(&str, VaultId)]) {
    let of_vault = |(vault, id): &(_, VaultId)| {
        Vec::from_iter(costs::of_stores(state, *id).into_iter().map(|store| (*vault, store)))
    };
    let stores: Vec<(&str, v1::StoreCosts)> = vaults.iter().flat_map(of_vault).collect();
    let tasks = || {
        stores.iter().flat_map(|(vault, store)| {
            store
                .tasks
                .iter()
                .map(move |task| ([*vault, store.url.as_str(), task.task.as_str()], task))
        })
    };
    let each = |name: &str, help: &str, number: fn(&v1::TaskTraffic) -> f64| {
        page.gauges(
            name,
            help,
            ["vault", "store", "task"],
            tasks().map(|(labels, task)| (labels, number(task))),
        );
    };
    each(
        "tresor_coordinator_store_downloaded_bytes",
        "Bytes that a task has read from a store in the last 30 days.",
        |task| float(task.bytes_downloaded),
    );
    each(
        "tresor_coordinator_store_uploaded_bytes",
        "Bytes that a task has written to a store in the last 30 days.",
        |task| float(task.bytes_uploaded),
    );
    each(
        "tresor_coordinator_store_requests",
        "Requests that a task has sent to a store in the last 30 days, without deletions.",
        |task| float(task.requests),
    );
    each(
        "tresor_coordinator_store_forecast_downloaded_bytes",
        "Bytes that a task will read from a store in the next 30 days, at its recent rate.",
        |task| float(task.forecast_bytes_downloaded),
    );
    let storage = stores
        .iter()
        .map(|(vault, store)| ([*vault, store.url.as_str(), "storage"], store.storage_cost));
    page.gauges(
        "tresor_coordinator_store_forecast_cost",
        "What a task will cost in the next 30 days, by the store's prices; 0 without them. The task `storage` is the price of keeping the data.",
        ["vault", "store", "task"],
        tasks().map(|(labels, task)| (labels, task.forecast_cost)).chain(storage),
    );
}

#[cfg(test)]
mod tests {
    use super::*;
    use tresor_coordinator_state::command::{Command, StoreSpec};
    use tresor_coordinator_state::testing::{Acts as _, MAIN, Story};

    #[test]
    fn a_store_shows_what_it_lacks_before_any_copy_job_ran() {
        let mut story = Story::new();
        let item = story.protect("web", None);
        story.backs_up(item);
        let shown = |story: &Story| {
            let page = Page::default();
            show_stores(&page, &story.state, &[("main", MAIN)], story.now);
            page.text()
        };
        let only = r#"tresor_coordinator_store_state{state="whole",store="file:///srv/main",vault="main"} 1"#;
        assert!(shown(&story).contains(only));
        let spec = StoreSpec {
            url: String::from("s3://eu-2/main"),
            region: String::new(),
            follows: true,
            replaces: None,
        };
        story.makes(Command::AddStore { vault: MAIN, spec });
        story.advance(7000);
        let text = shown(&story);
        for line in [
            r#"tresor_coordinator_store_behind_points{store="s3://eu-2/main",vault="main"} 1"#,
            r#"tresor_coordinator_store_behind_points{store="file:///srv/main",vault="main"} 0"#,
            r#"tresor_coordinator_store_behind_bytes{store="s3://eu-2/main",vault="main"} 3"#,
            r#"tresor_coordinator_store_behind_seconds{store="s3://eu-2/main",vault="main"} 7"#,
            r#"tresor_coordinator_store_read_age_seconds{store="s3://eu-2/main",vault="main"} 7"#,
            r#"tresor_coordinator_store_state{state="copying",store="s3://eu-2/main",vault="main"} 1"#,
            only,
        ] {
            assert!(text.contains(line), "{line}\nis not in\n{text}");
        }
    }
}
