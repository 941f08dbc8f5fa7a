//! The vault list: size, reclaimable space and replication state.

use askama::Template;
use tresor_proto::v1;
use tresor_vocabulary::human;
use tresor_vocabulary::values::{StoreState, VaultState};

use super::paging::{ROWS, links, token};
use crate::ask::RequestContext;
use crate::frame::{Frame, Section};
use crate::labels::{count, many, url};
use crate::reply::{PageError, Reply, page};

/// A status badge: icon, colour and label.
pub(super) struct StatusBadge {
    pub(super) icon: &'static str,
    pub(super) tone: &'static str,
    pub(super) word: String,
}

impl StatusBadge {
    pub(super) fn good(word: impl Into<String>) -> Self {
        Self {
            icon: "ok",
            tone: "good",
            word: word.into(),
        }
    }

    pub(super) fn warn(word: impl Into<String>) -> Self {
        Self {
            icon: "late",
            tone: "warn",
            word: word.into(),
        }
    }

    pub(super) fn bad(word: impl Into<String>) -> Self {
        Self {
            icon: "failing",
            tone: "bad",
            word: word.into(),
        }
    }
}

/// A store's badge. The worst condition wins.
pub(super) fn sign_of(store: &v1::Store) -> StatusBadge {
    match store.state() {
        _ if !store.away_since.is_empty() => StatusBadge::bad("unreachable"),
        Some(StoreState::Away) => StatusBadge::bad("unreachable"),
        Some(StoreState::TakenOver | StoreState::Lost) => StatusBadge::bad(&store.state),
        _ if !store.error.is_empty() => StatusBadge::bad("replication fails"),
        Some(StoreState::Whole) if store.behind_points > 0 => {
            let bytes = match store.behind_bytes {
                0 => String::new(),
                bytes => format!(", {} to go", human::size(bytes)),
            };
            StatusBadge::warn(format!("{} behind{bytes}", many(store.behind_points, "point")))
        }
        Some(StoreState::Whole) => StatusBadge::good("in sync"),
        Some(StoreState::Copying | StoreState::Doubted | StoreState::Drained | StoreState::BeingDeleted) | None => {
            StatusBadge::warn(store.state().map_or(store.state.as_str(), |state| state.label()))
        }
    }
}

/// Reclaimable bytes; none before the first garbage collection.
pub(super) fn to_free(sweep: &v1::Sweep) -> Option<u64> {
    let waits = sweep.waits.iter().map(|wait| wait.bytes);
    (!sweep.listed_at.is_empty()).then(|| sweep.going.saturating_add(waits.sum()))
}

pub(super) struct Row {
    pub(super) name: String,
    pub(super) url: String,
    sign: StatusBadge,
    /// The size at the last garbage collection, or else the total ever written.
    pub(super) stored: String,
    to_free: Option<String>,
    items: String,
    points: String,
    /// Each store's URL and badge.
    stores: Vec<(String, Option<StatusBadge>)>,
}

#[derive(Template)]
#[template(path = "vaults.html")]
struct Page {
    frame: Frame,
    rows: Vec<Row>,
    back: String,
    next: String,
}

/// A vault's badge. A bad verdict outranks the state.
pub(super) fn sign_of_vault(vault: &v1::Vault) -> StatusBadge {
    match (
        vault.verdict.as_ref().filter(|verdict| !verdict.is_safe()),
        vault.state(),
    ) {
        (Some(verdict), _) => StatusBadge::bad(&verdict.state),
        (None, _) if vault.keys.as_ref().is_some_and(|keys| !keys.warnings.is_empty()) => {
            StatusBadge::warn("key access")
        }
        (None, Some(VaultState::Ready)) => StatusBadge::good("ready"),
        (None, _) => StatusBadge::warn(&vault.state),
    }
}

pub(super) fn row(vault: v1::Vault) -> Row {
    let sign = sign_of_vault(&vault);
    let sweep = vault.sweep.unwrap_or_default();
    let stores: Vec<(String, Option<StatusBadge>)> = match vault.stores.as_slice() {
        [] => vec![(human::url(&vault.url), None)],
        stores => stores
            .iter()
            .map(|store| (human::url(&store.url), Some(sign_of(store))))
            .collect(),
    };
    Row {
        url: url("/vault", &[("name", &vault.name)]),
        name: vault.name,
        sign,
        stored: match sweep.stored {
            _ if vault.url.is_empty() && vault.bytes_stored == 0 => String::from("shared with other teams"),
            0 => format!("{} written", human::size(vault.bytes_stored)),
            stored => human::size(stored),
        },
        to_free: to_free(&sweep).map(human::size),
        items: count(vault.items),
        points: if vault.url.is_empty() && vault.points == 0 {
            String::new()
        } else {
            count(vault.points)
        },
        stores,
    }
}

pub(crate) async fn show(ask: RequestContext) -> Result<Reply, PageError> {
    let request = v1::ListVaultsRequest {
        page_size: ROWS,
        page_token: token(&ask.fields),
    };
    let list = ask.api.list_vaults(request).await?;
    let (back, next) = links(&ask.fields, "/vaults", &[], &list.next_page_token);
    page(&Page {
        frame: ask.frame.titled("Vaults", Section::Vaults),
        rows: list.vaults.into_iter().map(row).collect(),
        back,
        next,
    })
}

#[cfg(test)]
#[expect(clippy::unwrap_used, reason = "a failed unwrap is a failed test")]
mod tests {
    use super::*;
    use crate::testing::{Cluster, assert_harmless, frame};

    fn store(state: &str, behind_points: u64) -> v1::Store {
        v1::Store {
            url: String::from("s3://us-2/main"),
            state: state.to_owned(),
            behind_points,
            ..v1::Store::default()
        }
    }

    #[test]
    fn names_stay_text() {
        assert_harmless(|name| {
            let vault = v1::Vault {
                name: name.to_owned(),
                url: name.to_owned(),
                state: name.to_owned(),
                stores: vec![v1::Store {
                    url: name.to_owned(),
                    state: name.to_owned(),
                    ..v1::Store::default()
                }],
                ..v1::Vault::default()
            };
            let page = Page {
                frame: frame(),
                rows: vec![row(vault)],
                back: String::new(),
                next: String::new(),
            };
            page.render().unwrap()
        });
    }

    #[test]
    fn the_worst_of_a_store_is_told() {
        let away = v1::Store {
            away_since: String::from("2026-12-21T00:00:00Z"),
            ..store("whole", 3)
        };
        let signs = [store("whole", 0), store("whole", 2), store("copying", 0), away].map(|store| sign_of(&store));
        let words = signs.map(|sign| (sign.tone, sign.word));
        let words: Vec<(&str, &str)> = words.iter().map(|(tone, word)| (*tone, word.as_str())).collect();
        assert_eq!(
            words,
            [
                ("good", "in sync"),
                ("warn", "2 points behind"),
                ("warn", "copying"),
                ("bad", "unreachable")
            ]
        );
    }

    #[tokio::test]
    async fn what_nobody_knows_is_left_out() {
        let mut vault = v1::Vault {
            name: String::from("main"),
            state: String::from("ready"),
            bytes_stored: 4 << 30,
            ..v1::Vault::default()
        };
        let shown = async |vault: &v1::Vault| {
            let list = v1::ListVaultsResponse {
                vaults: vec![vault.clone()],
                ..v1::ListVaultsResponse::default()
            };
            match show(Cluster::new().answers("ListVaults", &list).ask("")).await.unwrap() {
                Reply::Page(html) => html,
                _ => panic!("it is a page"),
            }
        };
        let html = shown(&vault).await;
        assert!(html.contains("4.0 GiB written") && !html.contains("can be freed"));
        vault.sweep = Some(v1::Sweep {
            listed_at: String::from("2026-12-20T00:00:00Z"),
            stored: 3 << 30,
            going: 1 << 30,
            ..v1::Sweep::default()
        });
        assert!(shown(&vault).await.contains("1.0 GiB can be freed"));
    }
}
