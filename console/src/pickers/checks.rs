//! The picker for the checks that a started VM must pass.

use std::collections::BTreeSet;

use askama::Template;

use crate::ask::Fields;

const AGENT: &str = "agent";

#[derive(Template)]
#[template(path = "pickers/checks.html")]
pub(crate) struct ChecksPicker {
    name: String,
    checks: Vec<String>,
    has_agent: bool,
    ports: String,
    others: String,
}

fn port(check: &str) -> Option<&str> {
    check.strip_prefix("port:").filter(|port| port.parse::<u16>().is_ok())
}

impl ChecksPicker {
    pub(crate) fn new(name: impl Into<String>, checks: &[String]) -> Self {
        let all = || checks.iter().map(String::as_str);
        Self {
            name: name.into(),
            checks: checks.to_vec(),
            has_agent: all().any(|check| check == AGENT),
            ports: Vec::from_iter(all().filter_map(port)).join(", "),
            others: Vec::from_iter(all().filter(|check| *check != AGENT && port(check).is_none())).join(", "),
        }
    }

    pub(crate) fn read(fields: &Fields, name: &str) -> Vec<String> {
        let part = |part: &str| fields.list(&format!("{name}_{part}"));
        let ports = part("ports").into_iter().map(|port| format!("port:{port}"));
        let picked = Vec::from_iter(part("agent").into_iter().chain(ports).chain(part("others")));
        // Unchanged checks keep their order.
        match BTreeSet::from_iter(&picked) == BTreeSet::from_iter(&part("before")) {
            true => part("before"),
            false => picked,
        }
    }
}
