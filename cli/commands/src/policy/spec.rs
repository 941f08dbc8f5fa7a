//! Reads a policy from the options. Pure.

use tresor_cli_base::args::PolicyOptions;
use tresor_proto::v1::{DrillChecks, DrillSchedule, PolicySpec};

pub(super) fn made(name: String, options: &PolicyOptions) -> PolicySpec {
    changed(
        PolicySpec {
            name,
            ..Default::default()
        },
        options,
    )
}

/// Applies the options to a policy, and keeps all other fields.
pub(super) fn changed(mut spec: PolicySpec, options: &PolicyOptions) -> PolicySpec {
    let set = |text: &mut String, option: &Option<String>| {
        if let Some(option) = option {
            text.clone_from(option);
        }
    };
    set(&mut spec.schedule, &options.schedule);
    set(&mut spec.zone, &options.zone);
    set(&mut spec.jitter, &options.jitter);
    set(&mut spec.retention, &options.retention);
    set(&mut spec.late_after, &options.late_after);
    set(&mut spec.together, &options.together);
    if !options.windows.is_empty() {
        spec.windows.clone_from(&options.windows);
    }
    let mut drills = spec.drills.clone().unwrap_or_default();
    let mut checks = drills.checks.take().unwrap_or_default();
    let set_list = |list: &mut Vec<String>, given: &[String], empty: &str| match given {
        [] => {}
        [only] if only == empty => list.clear(),
        given => *list = given.to_vec(),
    };
    set(&mut drills.every, &options.drill_every);
    set(&mut checks.timeout, &options.drill_timeout);
    set_list(&mut drills.windows, &options.drill_windows, "always");
    set_list(&mut checks.checks, &options.drill_checks, "default");
    if drills != DrillSchedule::default() || checks != DrillChecks::default() || options.drill_every.is_some() {
        spec.drills = Some(DrillSchedule {
            checks: Some(checks),
            ..drills
        });
    }
    if options.no_copies {
        spec.copies = Some(Default::default());
    } else if options.copy_to.is_some() || options.copy_retention.is_some() {
        let copies = spec.copies.get_or_insert_default();
        set(&mut copies.vault, &options.copy_to);
        set(&mut copies.retention, &options.copy_retention);
    }
    spec.priority = options.priority.unwrap_or(spec.priority);
    spec
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_is_not_named_stays() {
        let options = |schedule: Option<&str>, windows: &[&str]| PolicyOptions {
            copy_to: None,
            copy_retention: None,
            no_copies: false,
            schedule: schedule.map(str::to_owned),
            zone: None,
            windows: windows.iter().map(|window| (*window).to_owned()).collect(),
            jitter: None,
            retention: None,
            priority: None,
            late_after: None,
            together: None,
            drill_every: None,
            drill_windows: Vec::new(),
            drill_checks: Vec::new(),
            drill_timeout: None,
        };
        let first = PolicyOptions {
            retention: Some(String::from("last 3")),
            priority: Some(7),
            ..options(Some("daily 03:00"), &["sat 00:00-24:00"])
        };
        let first = made(String::from("daily"), &first);
        let second = changed(first.clone(), &options(Some("every 15m"), &[]));
        let expected = PolicySpec {
            schedule: String::from("every 15m"),
            ..first.clone()
        };
        assert_eq!(second, expected);
        let third = changed(first.clone(), &options(None, &["sun 01:00-02:00"]));
        assert_eq!(third.windows, ["sun 01:00-02:00"]);
        assert_eq!((third.priority, third.schedule), (7, first.schedule));
    }
}
