//! Explains why a job waits, why an item is late, and why a point stays.

mod item;
mod job;
mod point;

use jiff::tz::TimeZone;
use tresor_coordinator_state::access::Scope;
use tresor_proto::v1;
use tresor_vocabulary::ids::JobId;
use tresor_vocabulary::values::Explainable;

use super::error::RequestError;
use super::fields::not_one_of;
use super::status::ClusterView;
use super::{convert, resolve};
use crate::compliance::ComplianceEvaluator;

pub(crate) use item::explain_item;
pub use job::{explain_job, why_no_log};
pub(crate) use point::explain_point;

const KINDS: [&str; 3] = Explainable::WORDS;

/// The subject's state, and the reasons for it, the most important first.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Explanation {
    pub what: String,
    pub because: Vec<String>,
}

pub fn explain(
    seen: ClusterView<'_>,
    scope: &Scope,
    request: &v1::ExplainRequest,
) -> Result<v1::ExplainResponse, RequestError> {
    let (state, name) = (seen.state, &request.name);
    let kind = request
        .kind()
        .ok_or_else(|| not_one_of("kind", &request.kind, &KINDS))?;
    let mut conditions = Vec::new();
    let (explained, item) = match kind {
        Explainable::Job => {
            let number = name.parse::<JobId>();
            let id = number.map_err(|_| RequestError::missing("job", name))?;
            let job = state.jobs().get(&id);
            (explain_job(seen, id)?, job.and_then(|job| convert::item_of(state, job)))
        }
        Explainable::Item => {
            let id = resolve::item(state, name, "")?;
            let board = ComplianceEvaluator::on_node(state, seen.plans, seen.presence, seen.now);
            conditions.extend(
                state
                    .items()
                    .get(&id)
                    .into_iter()
                    .flat_map(|item| convert::conditions_of(state, &board, id, item)),
            );
            (explain_item(seen, scope, id)?, Some(id))
        }
        Explainable::Point => {
            // Times without a zone are in UTC, like all times on the wire.
            let id = resolve::point(state, name, &TimeZone::UTC)?;
            let point = state.points().get(&id);
            (explain_point(seen, id)?, point.map(|point| point.item))
        }
    };
    Ok(v1::ExplainResponse {
        what: explained.what,
        because: explained.because,
        conditions,
        zone: convert::zone_of(state, item),
    })
}

#[cfg(test)]
#[expect(clippy::unwrap_used, reason = "a failed unwrap is a failed test")]
mod tests;
