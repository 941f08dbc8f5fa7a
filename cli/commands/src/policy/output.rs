//! Output formats of a policy and its preview.

use serde::Serialize;
use tresor_proto::{stored_texts, v1};
use tresor_vocabulary::human::{self, Table};

use crate::output::some;

#[derive(Debug, Serialize)]
pub(super) struct PolicyOutput {
    pub(super) policy: String,
    policy_id: String,
    version: u64,
    schedule: Option<String>,
    zone: Option<String>,
    windows: Vec<String>,
    jitter: Option<String>,
    retention: Option<String>,
    copy_to: Option<String>,
    copy_retention: Option<String>,
    priority: i32,
    late_after: Option<String>,
    /// For a consistency group: how its guests are quiesced (`freeze` or `suspend`).
    together: Option<String>,
    drill_every: Option<String>,
    drill_windows: Vec<String>,
    drill_checks: Vec<String>,
    drill_timeout: Option<String>,
    items: u64,
    words: Vec<String>,
}

#[derive(Debug, Serialize)]
pub(super) struct EditOutput {
    #[serde(flatten)]
    pub(super) policy: PolicyOutput,
    pub(super) points_expiring: Option<u64>,
}

#[derive(Debug, Serialize)]
pub(super) struct PreviewOutput {
    policy: Option<String>,
    words: Vec<String>,
    runs: Vec<String>,
    /// How many points an item will have at most.
    points_held: u64,
    points: Vec<VerdictOutput>,
    /// The policy's time zone, for text output.
    #[serde(skip)]
    zone: String,
}

#[derive(Debug, Serialize)]
struct VerdictOutput {
    point: String,
    time: String,
    stays: bool,
    because: Vec<String>,
}

impl From<v1::Policy> for PolicyOutput {
    fn from(policy: v1::Policy) -> Self {
        let spec = policy.spec.unwrap_or_default();
        let copies = spec.copies.unwrap_or_default();
        let drills = spec.drills.unwrap_or_default();
        let checks = drills.checks.unwrap_or_default();
        Self {
            policy: spec.name,
            policy_id: policy.id,
            version: policy.version,
            schedule: some(spec.schedule),
            zone: some(spec.zone),
            windows: spec.windows,
            jitter: some(spec.jitter),
            retention: some(spec.retention),
            copy_to: some(copies.vault),
            copy_retention: some(copies.retention),
            priority: spec.priority,
            late_after: some(spec.late_after),
            together: some(spec.together),
            drill_every: some(drills.every),
            drill_windows: drills.windows,
            drill_checks: checks.checks,
            drill_timeout: some(checks.timeout),
            items: policy.items,
            words: policy.words,
        }
    }
}

impl PolicyOutput {
    pub(super) fn text(&self) -> String {
        let text = |value: &Option<String>| value.clone().unwrap_or_default();
        let shown = human::pairs(&[
            (
                "policy",
                format!("{} ({}, version {})", self.policy, self.policy_id, self.version),
            ),
            ("items", human::count(self.items)),
            ("schedule", text(&self.schedule)),
            ("zone", text(&self.zone)),
            ("windows", self.windows.join(", ")),
            ("jitter", text(&self.jitter)),
            ("retention", text(&self.retention)),
            ("copy to", text(&self.copy_to)),
            ("copy retention", text(&self.copy_retention)),
            ("priority", self.priority.to_string()),
            ("late after", text(&self.late_after)),
            ("together", text(&self.together)),
            ("drill every", text(&self.drill_every)),
            ("drill windows", self.drill_windows.join("; ")),
            ("drill checks", self.drill_checks.join(", ")),
            ("drill timeout", text(&self.drill_timeout)),
        ]);
        format!("{shown}\n\n{}", sentences(&self.words))
    }
}

pub(super) fn table(policies: &[PolicyOutput]) -> String {
    let mut table = Table::new(&["policy", ">items", "schedule", "zone", "retention", "late after"]);
    for policy in policies {
        let text = |value: &Option<String>| value.clone().unwrap_or_default();
        table.row([
            policy.policy.clone(),
            human::count(policy.items),
            text(&policy.schedule),
            text(&policy.zone),
            match &policy.copy_to {
                Some(vault) => format!(
                    "{} (in vault {vault}: {})",
                    text(&policy.retention),
                    text(&policy.copy_retention)
                ),
                None => text(&policy.retention),
            },
            text(&policy.late_after),
        ]);
    }
    table.render()
}

fn sentences(words: &[String]) -> String {
    let lines: Vec<String> = words.iter().map(|sentence| human::plain(sentence)).collect();
    lines.join("\n")
}

impl PreviewOutput {
    pub(super) fn new(policy: Option<String>, preview: v1::PreviewPolicyResponse) -> Self {
        let verdict = |verdict: v1::PointVerdict| VerdictOutput {
            point: verdict.point,
            time: verdict.time,
            stays: verdict.stays,
            because: verdict.because,
        };
        Self {
            policy,
            words: preview.words,
            runs: preview.runs,
            points_held: preview.points_held,
            points: preview.points.into_iter().map(verdict).collect(),
            zone: preview.zone,
        }
    }

    pub(super) fn text(&self) -> String {
        let mut parts = vec![sentences(&self.words)];
        // A cluster that has simulated the retention sends this sentence itself.
        if self.points_held > 0 && !stored_texts::states_points_held(&self.words) {
            parts.push(stored_texts::points_held_sentence(human::count(self.points_held)));
        }
        if !self.runs.is_empty() {
            let runs: Vec<String> = self
                .runs
                .iter()
                .map(|run| format!("\n  {}", human::plain(&human::in_zone(run, &self.zone))))
                .collect();
            parts.push(format!("next runs:{}", runs.concat()));
        }
        if !self.points.is_empty() {
            let mut table = Table::new(&["time", "point", "", "because"]);
            for point in &self.points {
                let verdict = if point.stays { "stays" } else { "goes" };
                table.row([
                    human::in_zone(&point.time, &self.zone),
                    point.point.clone(),
                    verdict.to_owned(),
                    point.because.join(", "),
                ]);
            }
            parts.push(table.render());
        }
        parts.retain(|part| !part.is_empty());
        parts.join("\n")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn preview() -> v1::PreviewPolicyResponse {
        v1::PreviewPolicyResponse {
            has_drills: false,
            points_expiring: None,
            words: vec![
                String::from("Backs up every day at 02:30 in Europe/Berlin."),
                String::from("Keeps the last 3 points, and one for each of 14 days."),
            ],
            runs: vec![
                String::from("2026-03-11T01:30:00Z"),
                String::from("2026-03-12T01:30:00Z"),
            ],
            points: vec![v1::PointVerdict {
                point: "ab".repeat(16),
                time: String::from("2026-03-01T01:30:00Z"),
                stays: true,
                because: vec![String::from("daily 10"), String::from("held: audit")],
            }],
            points_held: 17,
            zone: String::from("Europe/Berlin"),
        }
    }

    #[test]
    fn the_text_of_a_preview() {
        let shown = PreviewOutput::new(Some(String::from("daily")), preview());
        insta::assert_snapshot!(shown.text(), @"
        Backs up every day at 02:30 in Europe/Berlin.
        Keeps the last 3 points, and one for each of 14 days.
        In the long run an item has at most 17 points.
        next runs:
          2026-03-11T02:30:00+01:00
          2026-03-12T02:30:00+01:00
        TIME                       POINT                                    BECAUSE
        2026-03-01T02:30:00+01:00  abababababababababababababababab  stays  daily 10, held: audit
        ");
    }

    #[test]
    fn how_many_points_an_item_has_is_said_once() {
        let mut preview = preview();
        preview
            .words
            .push(String::from("In the long run an item has at most 17 points."));
        let text = PreviewOutput::new(None, preview).text();
        assert_eq!(text.matches("at most 17 points").count(), 1, "{text}");
    }

    #[test]
    fn the_text_of_a_policy() {
        let policy = v1::Policy {
            id: "cd".repeat(16),
            version: 4,
            spec: Some(v1::PolicySpec {
                copies: None,
                name: String::from("daily"),
                schedule: String::from("daily 02:30"),
                zone: String::from("Europe/Berlin"),
                windows: vec![String::from("mon-fri 20:00-06:00")],
                jitter: String::from("10m"),
                retention: String::from("last 3, daily 14"),
                priority: -1,
                late_after: String::from("26h"),
                together: String::new(),
                drills: None,
            }),
            items: 812,
            words: preview().words,
        };
        let shown = PolicyOutput::from(policy);
        insta::assert_snapshot!(shown.text(), @"
        policy      daily (cdcdcdcdcdcdcdcdcdcdcdcdcdcdcdcd, version 4)
        items       812
        schedule    daily 02:30
        zone        Europe/Berlin
        windows     mon-fri 20:00-06:00
        jitter      10m
        retention   last 3, daily 14
        priority    -1
        late after  26h

        Backs up every day at 02:30 in Europe/Berlin.
        Keeps the last 3 points, and one for each of 14 days.
        ");
        insta::assert_snapshot!(table(&[shown]), @"
        POLICY  ITEMS  SCHEDULE     ZONE           RETENTION         LATE AFTER
        daily     812  daily 02:30  Europe/Berlin  last 3, daily 14  26h
        ");
    }
}
