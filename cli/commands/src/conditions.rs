//! Output format of an item's conditions.

use serde::Serialize;
use tresor_proto::{some, v1};
use tresor_vocabulary::human::{self, Table};

#[derive(Debug, Serialize)]
pub(crate) struct ConditionOutput {
    kind: String,
    state: String,
    reason: String,
    evidence_at: Option<String>,
    why: String,
    cure: Option<String>,
}

impl ConditionOutput {
    pub(crate) fn all(conditions: Vec<v1::Condition>) -> Vec<Self> {
        let shown = |condition: v1::Condition| Self {
            kind: condition.kind,
            state: condition.state,
            reason: condition.reason,
            evidence_at: some(condition.evidence_at),
            why: condition.why,
            cure: some(condition.cure),
        };
        conditions.into_iter().map(shown).collect()
    }
}

/// A paragraph with a table of the conditions, and their cures below it. It is empty without conditions.
pub(crate) fn paragraph(conditions: &[ConditionOutput], zone: &str) -> String {
    if conditions.is_empty() {
        return String::new();
    }
    let mut table = Table::new(&["condition", "is", "evidence of", ""]);
    for condition in conditions {
        let time = condition.evidence_at.as_deref().map(|time| human::in_zone(time, zone));
        table.row([
            condition.kind.clone(),
            condition.state.clone(),
            time.unwrap_or_default(),
            condition.why.clone(),
        ]);
    }
    let mut text = format!("\n\n{}", table.render());
    for condition in conditions {
        if let Some(cure) = &condition.cure {
            text.push_str(&format!("\n{}: {}", human::plain(&condition.kind), human::plain(cure)));
        }
    }
    text
}
