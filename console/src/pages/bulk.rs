//! Bulk actions on selected items, or on all that match a filter. One refused item does not stop the others.

use askama::Template;
use futures::future::{join_all, try_join_all};
use futures::try_join;
use tresor_proto::v1;
use tresor_vocabulary::failure::Kind;

use super::items::{POLICIES, fields_of, item_url, url_of, wanted};
use crate::ask::{RequestContext, key_for};
use crate::frame::{Frame, Section};
use crate::labels::{count, many, url};
use crate::reply::{PageError, Reply, page};

/// Concurrent calls.
pub(super) const AT_ONCE: usize = 32;
/// Most items in one bulk action.
const ITEMS_MAX: usize = 5000;
/// Items that the confirmation page lists by name.
const NAMED: usize = 12;

/// The items selected by id, or all that match the filter fields.
pub(super) async fn chosen(ask: &RequestContext) -> Result<Vec<v1::Item>, PageError> {
    let mut items = Vec::new();
    if !ask.fields.is("all", "1") {
        let ids: Vec<&str> = ask.fields.all("item").collect();
        for some in ids.chunks(AT_ONCE) {
            let get = |id: &&str| {
                ask.api.get_item(v1::GetItemRequest {
                    name: (*id).to_owned(),
                    vault: String::new(),
                })
            };
            items.extend(try_join_all(some.iter().map(get)).await?);
        }
        return match items.is_empty() {
            true => Err(PageError::refused(
                Kind::Invalid,
                "no item is selected",
                "select at least one",
            )),
            false => Ok(items),
        };
    }
    let mut request = v1::ListItemsRequest {
        page_size: 1000,
        order: String::from("name"),
        details: true,
        ..wanted(&ask.fields)
    };
    loop {
        let list = ask.api.list_items(request.clone()).await?;
        items.extend(list.items);
        if items.len() > ITEMS_MAX {
            let why = format!("more than {} items match", count(ITEMS_MAX as u64));
            return Err(PageError::refused(Kind::Invalid, why, "narrow the search"));
        }
        if list.next_page_token.is_empty() {
            return Ok(items);
        }
        request.page_token = list.next_page_token;
    }
}

pub(super) struct Refusal {
    pub(super) name: String,
    pub(super) url: String,
    pub(super) why: String,
    pub(super) hint: String,
}

pub(super) struct Change<R> {
    pub(super) name: String,
    pub(super) url: String,
    pub(super) request: R,
}

/// Applies all changes, `at_once` at a time, and returns the results and refusals. Fails on an error that would affect all changes.
pub(super) async fn each<R, T, F>(
    changes: Vec<Change<R>>,
    at_once: usize,
    make: impl Fn(R) -> F,
) -> Result<(Vec<T>, Vec<Refusal>), PageError>
where
    F: Future<Output = Result<T, PageError>>,
{
    let (mut made, mut refused) = (Vec::new(), Vec::new());
    let mut rest = changes.into_iter();
    loop {
        let (names, runs): (Vec<_>, Vec<_>) = rest
            .by_ref()
            .take(at_once)
            .map(|change| ((change.name, change.url), make(change.request)))
            .unzip();
        if runs.is_empty() {
            return Ok((made, refused));
        }
        for ((name, url), answer) in names.into_iter().zip(join_all(runs).await) {
            let (why, hint) = match answer {
                Ok(answer) => {
                    made.push(answer);
                    continue;
                }
                Err(PageError::Refused { message, hint, .. }) => (message, hint),
                Err(PageError::Missing(message) | PageError::NeedsApproval(message)) => (message, String::new()),
                Err(trouble) => return Err(trouble),
            };
            refused.push(Refusal { name, url, why, hint });
        }
    }
}

#[derive(Template)]
#[template(path = "outcome.html")]
struct Outcome {
    frame: Frame,
    done: String,
    refused: Vec<Refusal>,
    next: String,
}

/// Redirects to `next`, or lists the refusals if there are any. `done` summarises the successful changes.
pub(super) fn outcome(frame: Frame, done: String, refused: Vec<Refusal>, next: String) -> Result<Reply, PageError> {
    if refused.is_empty() {
        return Ok(Reply::Go(next));
    }
    let title = match refused.as_slice() {
        [only] => format!("{} was refused", only.name),
        several => format!("{} were refused", many(several.len() as u64, "item")),
    };
    page(&Outcome {
        frame: frame.titled(title, Section::Items),
        done,
        refused,
        next,
    })
}

/// The URL that shows newly started jobs.
pub(super) fn jobs_url(jobs: &[v1::Job]) -> String {
    match jobs {
        [job] => url("/job", &[("id", &job.id.to_string())]),
        // Filter by kind: at night, hundreds of other jobs start meanwhile.
        [job, ..] => url("/jobs", &[("kind", &job.kind)]),
        [] => String::from("/jobs"),
    }
}

/// The backup of one item, under the form's idempotency key.
pub(super) fn backup_of(item: v1::Item, key: &bytes::Bytes) -> Change<v1::StartBackupRequest> {
    let spec = item.spec.unwrap_or_default();
    Change {
        request: v1::StartBackupRequest {
            idempotency_key: key_for(key, &item.id),
            item: item.id,
            ..v1::StartBackupRequest::default()
        },
        url: item_url(&spec),
        name: spec.name,
    }
}

pub(crate) async fn back_up(ask: RequestContext) -> Result<Reply, PageError> {
    let key = ask.key()?;
    let changes = chosen(&ask)
        .await?
        .into_iter()
        .map(|item| backup_of(item, &key))
        .collect();
    let (jobs, refused) = each(changes, AT_ONCE, |request| ask.api.start_backup(request)).await?;
    let done = match jobs.len() {
        0 => String::from("No backup was started."),
        begun => format!("{} started.", many(begun as u64, "other backup")),
    };
    outcome(ask.frame, done, refused, jobs_url(&jobs))
}

#[derive(Template)]
#[template(path = "item_policy.html")]
struct PolicyPage {
    frame: Frame,
    /// The selection, as names and values of hidden fields.
    fields: Vec<(&'static str, String)>,
    items: String,
    named: Vec<(String, String)>,
    more: Option<String>,
    policies: Vec<(String, String)>,
    back: String,
}

/// Fingerprints a selection by its ids.
pub(super) fn digest<'i>(ids: impl IntoIterator<Item = &'i str>) -> String {
    let mut hasher = blake3::Hasher::new();
    for id in ids {
        hasher.update(id.as_bytes()).update(b"\n");
    }
    hasher.finalize().to_hex().to_string()
}

/// Refuses a bulk action if the filter now matches other items than the user saw.
pub(super) fn check_seen<'i>(ask: &RequestContext, ids: impl IntoIterator<Item = &'i str>) -> Result<(), PageError> {
    let seen = ask.fields.get("of");
    if seen.is_empty() || seen == digest(ids) {
        return Ok(());
    }
    let why = "the search now matches other items, so nothing was changed";
    Err(PageError::refused(Kind::Invalid, why, "go back, and select them again"))
}

fn ids(items: &[v1::Item]) -> impl Iterator<Item = &str> {
    items.iter().map(|item| item.id.as_str())
}

/// Shows the form that selects the items' new policy.
pub(crate) async fn ask_policy(ask: RequestContext) -> Result<Reply, PageError> {
    let policies = v1::ListPoliciesRequest {
        page_size: POLICIES,
        ..v1::ListPoliciesRequest::default()
    };
    let (items, policies) = try_join!(chosen(&ask), ask.api.list_policies(policies))?;
    let request = wanted(&ask.fields);
    let fields = match ask.fields.is("all", "1") {
        true => {
            let wanted = fields_of(&request)
                .into_iter()
                .map(|(name, value)| (name, value.to_owned()));
            let all = [("all", String::from("1")), ("of", digest(ids(&items)))];
            wanted.chain(all).collect()
        }
        false => items.iter().map(|item| ("item", item.id.clone())).collect(),
    };
    let specs = items.iter().filter_map(|item| item.spec.as_ref());
    let rest = items.len().saturating_sub(NAMED) as u64;
    page(&PolicyPage {
        frame: ask.frame.titled(
            format!("Change the policy of {}", many(items.len() as u64, "item")),
            Section::Items,
        ),
        fields,
        items: many(items.len() as u64, "item"),
        named: specs
            .take(NAMED)
            .map(|spec| (spec.name.clone(), item_url(spec)))
            .collect(),
        more: (rest > 0).then(|| count(rest)),
        policies: policies
            .policies
            .into_iter()
            .map(|policy| (policy.spec.unwrap_or_default().name, policy.words.join(" ")))
            .collect(),
        back: url_of(&request),
    })
}

pub(crate) async fn change_policy(ask: RequestContext) -> Result<Reply, PageError> {
    let items = chosen(&ask).await?;
    check_seen(&ask, ids(&items))?;
    let (key, policy) = (ask.key()?, ask.fields.get("to"));
    let changes = items.into_iter().map(|item| {
        let spec = item.spec.unwrap_or_default();
        Change {
            name: spec.name.clone(),
            url: item_url(&spec),
            request: v1::UpdateItemRequest {
                update_mask: Vec::new(),
                idempotency_key: key_for(&key, &item.id),
                name: item.id,
                vault: String::new(),
                version: item.version,
                spec: Some(v1::ItemSpec {
                    policy: policy.to_owned(),
                    ..spec
                }),
            },
        }
    });
    let changes = changes.collect();
    let (changed, refused) = each(changes, AT_ONCE, |request| ask.api.update_item(request)).await?;
    let done = match changed.len() {
        0 => String::from("No item was changed."),
        changed => format!("{} changed.", many(changed as u64, "other item")),
    };
    let next = match changed.as_slice() {
        [v1::Item { spec: Some(spec), .. }] => item_url(spec),
        _ => url("/items", &[("policy", policy)]),
    };
    outcome(ask.frame, done, refused, next)
}

#[cfg(test)]
#[expect(clippy::unwrap_used, reason = "a failed unwrap is a failed test")]
mod tests;
