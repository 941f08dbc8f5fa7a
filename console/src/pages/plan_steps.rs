//! The steps of a recovery plan, as part of its form. Pure.

use std::collections::BTreeSet;

use askama::Template;
use toml_edit::{Array, Table};
use tresor_proto::v1;

use super::plan_file::{change_inner, flag, inner, list, set, set_flag, set_list, set_text, text};
use crate::ask::Fields;
use crate::pickers::{Boxes, ChecksPicker, Select};

/// The pattern for all VMs that no earlier step starts.
const ALL: &str = "*";

/// What the pickers of a plan offer.
#[derive(Default)]
pub(super) struct Choices {
    /// This site, then the other one.
    pub(super) sites: [String; 2],
    /// What the hosts of each site have. `None`: the site has not reported it.
    pub(super) offered: [Option<v1::HostResources>; 2],
    /// What the vault's VMs use at this site.
    pub(super) used: v1::HostResources,
    /// The vault's VMs; only the first ones of a large vault.
    pub(super) machines: Vec<v1::ItemSpec>,
    /// They are few enough for checkboxes.
    pub(super) has_boxes: bool,
}

impl Choices {
    /// The hooks of both sites, each with its label. A failback needs a hook at the other site, too.
    pub(super) fn hooks(&self) -> Vec<(&String, String)> {
        let names = BTreeSet::from_iter(self.offered.iter().flatten().flat_map(|site| &site.hooks));
        let label = |name: &String| {
            let mut sites = self.sites.iter().zip(&self.offered);
            match sites.find(|(_, offered)| offered.as_ref().is_some_and(|offered| !offered.hooks.contains(name))) {
                Some((site, _)) => format!("{name} (missing at site {site})"),
                None => name.clone(),
            }
        };
        names.into_iter().map(|name| (name, label(name))).collect()
    }
}

#[derive(Clone, Copy, PartialEq)]
enum Kind {
    Start,
    Hook,
    Manual,
}

fn kind(step: &Table) -> Kind {
    match (step.contains_key("hook"), step.contains_key("manual")) {
        (true, _) => Kind::Hook,
        (_, true) => Kind::Manual,
        _ => Kind::Start,
    }
}

#[derive(Template)]
#[template(path = "plan_step.html")]
pub(super) struct StepForm {
    index: usize,
    kind: Kind,
    machines: Boxes,
    patterns: String,
    has_boxes: bool,
    has_replica: bool,
    is_together: bool,
    checks: ChecksPicker,
    /// `None` if no host has reported a hook. The user then types its name.
    hook: Option<Select>,
    hook_name: String,
    is_repeatable: bool,
    instruction: String,
    rare: Vec<Select>,
}

fn field(index: usize, name: &str) -> String {
    format!("step{index}_{name}")
}

impl StepForm {
    pub(super) fn new(index: usize, step: &Table, choices: &Choices) -> Self {
        let start = list(step, "start");
        let names = choices
            .machines
            .iter()
            .filter(|_| choices.has_boxes)
            .map(|machine| (machine.name.as_str(), machine.name.as_str()));
        let boxes = names.chain([(ALL, "All other VMs, also future ones")]);
        let boxes = boxes.map(|(value, label)| {
            (
                value.to_owned(),
                label.to_owned(),
                start.iter().any(|pattern| pattern == value),
            )
        });
        let boxes = Vec::from_iter(boxes);
        let patterns = start
            .iter()
            .filter(|pattern| boxes.iter().all(|(value, ..)| value != *pattern));
        let select = |label: &str, key| Select::new(label, field(index, key), text(step, key));
        let mut rare = vec![
            select("Timeout", "timeout")
                .option("", "10 minutes (default)")
                .spans(&["1m", "5m", "30m", "1h"]),
            select("If the step fails", "on_failure")
                .option("", "Halt")
                .option("continue", "Continue"),
        ];
        for (number, (site, offered)) in choices.sites.iter().zip(&choices.offered).enumerate() {
            let (name, chosen) = (
                field(index, &format!("hosts{number}")),
                text(&inner(step, "hosts"), site),
            );
            let labels = offered.iter().flat_map(|offered| &offered.labels);
            rare.push(
                Select::new(format!("Hosts at site {site}"), name, chosen)
                    .option("", "Any host")
                    .names(labels),
            );
        }
        let hooks = choices.hooks();
        Self {
            index,
            kind: kind(step),
            patterns: Vec::from_iter(patterns.cloned()).join(", "),
            has_boxes: choices.has_boxes,
            machines: Boxes::with_texts("VMs", field(index, "start"), boxes),
            has_replica: flag(step, "replica"),
            is_together: flag(step, "together"),
            checks: ChecksPicker::new(field(index, "checks"), &list(step, "checks")),
            hook: (!hooks.is_empty()).then(|| select("Hook", "hook").option("", "Choose one").options(hooks)),
            hook_name: text(step, "hook"),
            is_repeatable: flag(step, "repeatable"),
            instruction: text(step, "manual"),
            rare,
        }
    }

    fn field(&self, name: &str) -> String {
        field(self.index, name)
    }
}

/// The key that gives a step its kind stays, even with an empty value.
fn read_step(step: &mut Table, index: usize, fields: &Fields, sites: &[String; 2]) {
    let typed = |name: &str| fields.text(&field(index, name));
    match kind(step) {
        Kind::Manual => {
            if !text(step, "manual")
                .split_whitespace()
                .eq(typed("manual").split_whitespace())
            {
                set(step, "manual", Some(typed("manual").into()));
            }
            return;
        }
        Kind::Hook => {
            if text(step, "hook") != typed("hook") {
                set(step, "hook", Some(typed("hook").into()));
            }
            set_flag(step, "repeatable", typed("repeatable") == "1");
        }
        Kind::Start => {
            let start = fields.list(&field(index, "start"));
            if BTreeSet::from_iter(&start) != BTreeSet::from_iter(&list(step, "start")) {
                set(step, "start", Some(Array::from_iter(start).into()));
            }
            set_flag(step, "replica", typed("replica") == "1");
            set_flag(step, "together", typed("together") == "1");
            set_list(step, "checks", &ChecksPicker::read(fields, &field(index, "checks")));
        }
    }
    for key in ["timeout", "on_failure"] {
        set_text(step, key, &typed(key));
    }
    change_inner(step, "hosts", |hosts| {
        for (number, site) in sites.iter().enumerate() {
            set_text(hosts, site, &typed(&format!("hosts{number}")));
        }
    });
}

/// Applies the form's fields to the steps, and then the button that the user has pressed.
pub(super) fn read(mut steps: Vec<Table>, fields: &Fields, sites: &[String; 2]) -> Vec<Table> {
    for (index, step) in steps.iter_mut().enumerate() {
        read_step(step, index, fields, sites);
    }
    let position = |name| {
        fields
            .get(name)
            .parse::<usize>()
            .ok()
            .filter(|index| *index < steps.len())
    };
    match (position("move_up"), position("remove_step")) {
        (Some(index), _) => steps.swap(index.saturating_sub(1), index),
        (_, Some(index)) => drop(steps.remove(index)),
        _ => {}
    }
    let mut step = Table::new();
    match fields.get("add_step") {
        "start" => {
            let has_all = steps
                .iter()
                .any(|step| list(step, "start").iter().any(|pattern| pattern == ALL));
            set(
                &mut step,
                "start",
                Some(Array::from_iter((!has_all).then_some(ALL)).into()),
            );
        }
        key @ ("hook" | "manual") => set(&mut step, key, Some("".into())),
        _ => return steps,
    }
    steps.push(step);
    steps
}

/// Says what the first empty step lacks. The cluster would only name a line of the file.
pub(super) fn first_gap(steps: &[Table]) -> Option<String> {
    let gap = |(index, step): (usize, &Table)| {
        let what = match kind(step) {
            Kind::Start => list(step, "start").is_empty().then_some("its VMs"),
            Kind::Hook => text(step, "hook").is_empty().then_some("its hook"),
            Kind::Manual => text(step, "manual").is_empty().then_some("its instruction"),
        };
        Some(format!("step {} lacks {}", index + 1, what?))
    };
    let has_group = steps.iter().any(|step| kind(step) == Kind::Start);
    steps
        .iter()
        .enumerate()
        .find_map(gap)
        .or((!has_group).then(|| String::from("the plan needs a group of VMs")))
}
