//! Searches, sorts and counts items, for console pages.

use serde::Serialize;
use tresor_coordinator_view::compliance::{ComplianceEvaluator, ItemState};
use tresor_coordinator_view::machine::machine_at;
use tresor_coordinator_view::status::{ItemStateFilter, Order, Search};
use tresor_coordinator_view::{convert, resolve};
use tresor_proto::v1;

use super::overview::RECENT_MS;
use crate::rpc::caller::Caller;
use crate::rpc::context::Services;
use crate::rpc::page::Page;
use crate::rpc::refused::{Answer, Refused};

/// Maximum length of the search text, in bytes.
pub(super) const TEXT_MAX: usize = 512;

/// Whether a request needs the census of all items. Other requests are served from the current state.
pub(super) fn is_search(message: &v1::ListItemsRequest) -> bool {
    let texts = [&message.text, &message.policy, &message.host, &message.order];
    let has_text = texts.iter().any(|text| !text.is_empty());
    let wants_more = message.skip > 0 || message.count || message.details;
    has_text || wants_more || ItemStateFilter::read(&message.state) == Some(ItemStateFilter::NotSafe)
}

fn wanted(state: &str) -> Answer<ItemStateFilter> {
    ItemStateFilter::read(state).ok_or_else(|| {
        let states = ItemState::WORDS.join(", ");
        Refused::invalid("state", format!("is one of {states}, {}", ItemStateFilter::NOT_SAFE))
    })
}

impl Services {
    /// Finds items in a census at most two seconds old, and returns their current state.
    pub(super) async fn search_items(
        &self,
        caller: &Caller,
        message: v1::ListItemsRequest,
    ) -> Answer<v1::ListItemsResponse> {
        #[derive(Serialize)]
        struct Filters<'m>([&'m str; 6], Vec<(&'m String, &'m String)>);
        if message.text.len() > TEXT_MAX {
            let rule = format!("must have at most {TEXT_MAX} bytes");
            return Err(Refused::invalid("text", rule));
        }
        let texts = [
            &message.vault,
            &message.state,
            &message.text,
            &message.policy,
            &message.host,
            &message.order,
        ];
        let filters = Filters(texts.map(String::as_str), message.labels.iter().collect());
        // The cursor is an offset, because the sort order is arbitrary.
        let page = Page::<u64>::read("found items", &filters, message.page_size, &message.page_token)?;
        let wanted = wanted(&message.state)?;
        let order = Order::read(&message.order);
        let order = order.ok_or_else(|| Refused::invalid("order", format!("is one of {}", Order::NAMES.join(", "))))?;
        let census = self.census(&caller.scope, RECENT_MS).await?;
        let (plans, presence) = (self.plans(), self.presence());
        self.look_long(move |services, state| -> Answer<v1::ListItemsResponse> {
            let search = Search {
                text: &message.text,
                host: &message.host,
                vault: resolve::named(&message.vault, |name| resolve::vault(state, name))?,
                policy: resolve::named(&message.policy, |name| resolve::policy(state, name))?,
                labels: &message.labels,
                wanted,
                order,
            };
            let found = census.find(state, &presence, &search);
            let board = ComplianceEvaluator::on_node(state, &plans, &presence, services.now(state));
            let first = page
                .after
                .map_or(u64::from(message.skip), |after| after.saturating_add(1));
            let rest = found.items.iter().skip(usize::try_from(first).unwrap_or(usize::MAX));
            let (items, next_page_token) = page.fill((first..).zip(rest), |_, id| {
                // The item may have been removed since the census.
                let row = state.items().get(id)?;
                let mut item = v1::Item {
                    machine_at: machine_at(state, &presence, *id),
                    ..convert::item(state, &board, *id, row)
                };
                if message.details {
                    let late_since = board.item(state, *id, row).late_since;
                    item.days = census.history.days_of(state, *id, late_since);
                    item.bytes = census.history.size_of(*id);
                }
                Some(item)
            });
            let all = found.items.len() as u64;
            Ok(v1::ListItemsResponse {
                items,
                next_page_token,
                found: if message.count { all } else { 0 },
                counts: message.count.then_some(found.counts),
            })
        })
        .await?
    }
}
