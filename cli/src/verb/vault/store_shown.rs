//! Text and JSON output for a vault's stores.

use jiff::Timestamp;
use serde::Serialize;
use tresor_proto::v1;
use tresor_vocabulary::human::{self, Table};
use tresor_vocabulary::values::{StoreRole, StoreState};

use crate::verb::output::some;

#[derive(Debug, Clone, Serialize)]
pub(crate) struct StoreOutput {
    store: u32,
    url: String,
    region: Option<String>,
    role: String,
    state: String,
    /// Why the store may need a resync.
    why: Option<String>,
    /// Points that can be restored from this store alone.
    points: u64,
    /// Replication lag behind the other stores.
    behind_points: u64,
    behind_bytes: u64,
    behind_since: Option<String>,
    away_since: Option<String>,
    /// When the store was last read in full.
    read_at: Option<String>,
    read_every: Option<String>,
    /// The job that copies to the store, or deletes its data.
    job: Option<u64>,
    /// Why that job failed.
    error: Option<String>,
    /// Since when the store lacks the newest key revision. Until it receives that, the old keys still open it.
    old_keys_since: Option<String>,
    /// Why the store cannot be removed yet, although another store is to replace it.
    stays_because: Option<String>,
}

impl From<v1::Store> for StoreOutput {
    fn from(store: v1::Store) -> Self {
        Self {
            store: store.number,
            url: human::url(&store.url),
            region: some(store.region),
            role: store.role,
            state: store.state,
            why: some(store.why),
            points: store.points,
            behind_points: store.behind_points,
            behind_bytes: store.behind_bytes,
            behind_since: some(store.behind_since),
            away_since: some(store.away_since),
            read_at: some(store.read_at),
            read_every: some(store.read_every),
            job: Some(store.job).filter(|job| *job > 0),
            error: some(store.error),
            old_keys_since: some(store.old_keys_since),
            stays_because: some(store.stays_because),
        }
    }
}

impl StoreOutput {
    pub(super) fn all(stores: Vec<v1::Store>) -> Vec<Self> {
        stores.into_iter().map(Self::from).collect()
    }

    pub(super) fn url(&self) -> &str {
        &self.url
    }

    /// Why the store cannot be synced now.
    pub(super) fn why_behind(&self) -> Option<String> {
        let away = self
            .away_since
            .as_ref()
            .map(|since| format!("it has not answered since {since}"));
        self.error.as_deref().map(human::plain).or(away)
    }

    /// The replication lag as text.
    fn behind(&self, now: Timestamp) -> String {
        if self.behind_points == 0 && self.behind_bytes == 0 {
            return String::from("-");
        }
        let parts = [
            human::many(self.behind_points as usize, "point"),
            human::size(self.behind_bytes),
        ];
        let since = self.behind_since.iter().map(|since| human::ago(since, now));
        parts.into_iter().chain(since).collect::<Vec<_>>().join(", ")
    }

    fn state(&self, now: Timestamp) -> String {
        let state = match (StoreState::of(&self.state), &self.away_since) {
            (Some(StoreState::Whole | StoreState::Away), Some(_)) => None,
            (Some(StoreState::Whole), None) if self.behind_points > 0 => Some("behind"),
            (Some(state), _) => Some(state.label()),
            (None, _) => Some(self.state.as_str()),
        };
        let mut parts = Vec::from_iter(state.map(str::to_owned));
        parts.extend(
            self.away_since
                .iter()
                .map(|at| format!("unreachable: {}", human::ago(at, now))),
        );
        parts.extend(self.read_at.iter().map(|at| format!("read: {}", human::ago(at, now))));
        let old_keys = self.old_keys_since.iter();
        parts.extend(old_keys.map(|at| format!("opens with old keys: {}", human::ago(at, now))));
        parts.extend(self.why.clone());
        parts.extend(self.stays_because.iter().map(|why| format!("stays: {why}")));
        parts.extend(self.error.clone());
        parts.join(", ")
    }
}

pub(super) fn table(stores: &[StoreOutput], now: Timestamp) -> String {
    let mut table = Table::new(&["store", "url", "region", "role", ">points", "behind", "state"]);
    for store in stores {
        table.row([
            store.store.to_string(),
            store.url.clone(),
            store.region.clone().unwrap_or_default(),
            StoreRole::of(&store.role).map_or_else(|| store.role.clone(), |role| role.label().to_owned()),
            human::count(store.points),
            store.behind(now),
            store.state(now),
        ]);
    }
    table.render()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_table_says_what_each_store_lacks() {
        let store = |number, url: &str, region: &str| v1::Store {
            number,
            url: url.to_owned(),
            region: region.to_owned(),
            role: String::from("direct"),
            state: String::from("whole"),
            points: 10_412,
            ..Default::default()
        };
        let stores = [
            v1::Store {
                read_at: String::from("2026-03-04T12:00:00Z"),
                ..store(0, "s3://user:hunter2@eu1/main", "eu-1")
            },
            v1::Store {
                role: String::from("follows"),
                points: 10_409,
                behind_points: 3,
                behind_bytes: 4 << 30,
                behind_since: String::from("2026-03-10T11:54:00Z"),
                old_keys_since: String::from("2026-03-10T10:00:00Z"),
                ..store(1, "s3://eu2/main", "eu-2")
            },
            v1::Store {
                state: String::from("doubted"),
                why: String::from("it lacks a pack"),
                away_since: String::from("2026-03-10T09:00:00Z"),
                points: 0,
                ..store(2, "file:///mnt/disk", "")
            },
        ];
        let now = "2026-03-10T12:00:00Z".parse().expect("a time");
        insta::assert_snapshot!(table(&StoreOutput::all(stores.into()), now), @"
        STORE  URL               REGION  ROLE          POINTS  BEHIND                    STATE
        0      s3://eu1/main     eu-1    synchronous   10 412  -                         in sync, read: 6 d
        1      s3://eu2/main     eu-2    asynchronous  10 409  3 points, 4.0 GiB, 6 min  behind, opens with old keys: 2 h
        2      file:///mnt/disk          synchronous        0  -                         needs a resync, unreachable: 3 h, it lacks a pack
        ");
    }
}
