//! Converts policies from and to messages, checks them, and explains them in plain words.

use std::str::FromStr as _;
use std::time::Duration;

use tresor_coordinator_leader::plans::{Plan, PlanError, calendar};
use tresor_coordinator_schedule::preview::{PointCountEstimate, holds, next_runs};
use tresor_coordinator_schedule::words::span_words;
use tresor_coordinator_schedule::{PointView, Retention, Schedule, Verdict, Windows, WindowsError, plan};
use tresor_coordinator_state::State;
use tresor_coordinator_state::command::{GroupQuiesce, PolicySpec};
use tresor_coordinator_state::entry::Time;
use tresor_proto::{stored_texts, v1};
use tresor_vocabulary::ids::{ItemId, PointId};

use super::compliance::LATE_GRACE_MS;
use super::error::RequestError;
use super::fields::{span, span_text, zone};

/// The built-in policy's name. A request needs only this name to get its settings.
pub const BUILT_IN: &str = "daily";
/// Longest accepted schedule, window or retention, bytes. Real ones are far shorter.
const TEXT_MAX: usize = 1024;
const RUNS_DEFAULT: usize = 5;
/// Most runs that a preview shows: a screen of them, or a day of half-hourly ones.
const RUNS_MAX: usize = 100;
/// Most windows that are parsed. The schedule's own bound is lower, and has its own error.
const WINDOWS_READ_MAX: usize = 100;

/// The built-in policy: nightly in `zone`, with a year of retention.
pub fn built_in(zone: &str) -> PolicySpec {
    const HOUR: i64 = 3600 * 1000;
    PolicySpec {
        name: String::from(BUILT_IN),
        schedule: String::from("daily 02:00"),
        zone: zone.to_owned(),
        windows: Vec::new(),
        jitter: HOUR,
        retention: String::from("last 3, daily 7, weekly 4, monthly 12"),
        priority: 0,
        // A day, the jitter, and an hour to make the backup. A day can also be an hour longer.
        late_after: 26 * HOUR,
    }
}

/// Parses a policy, normalises its texts, and checks everything but the name. An empty zone means `home`.
///
/// A message with only the built-in policy's name, and perhaps a zone, means that policy.
pub fn read(message: Option<&v1::PolicySpec>, home: &str) -> Result<PolicySpec, RequestError> {
    let message = message.ok_or_else(|| RequestError::invalid("spec", "is missing"))?;
    let zone = zone("spec.zone", &message.zone, home)?;
    let says_nothing = v1::PolicySpec {
        name: String::from(BUILT_IN),
        zone: message.zone.clone(),
        together: message.together.clone(),
        drills: message.drills.clone(),
        copies: message.copies.clone(),
        ..v1::PolicySpec::default()
    };
    if *message == says_nothing {
        return Ok(built_in(&zone));
    }
    check_lengths(message)?;
    let spec = PolicySpec {
        name: message.name.clone(),
        schedule: one_form("spec.schedule", &message.schedule, Schedule::written)?,
        zone,
        windows: windows("spec.windows", &message.windows)?,
        jitter: span("spec.jitter", &message.jitter)?.unwrap_or(0),
        retention: one_form("spec.retention", &message.retention, Retention::from_str)?,
        priority: message.priority,
        late_after: span("spec.late_after", &message.late_after)?.unwrap_or(0),
    };
    if spec.schedule.is_empty() {
        let rule = "needs a schedule";
        if !spec.windows.is_empty() {
            return Err(RequestError::invalid("spec.windows", rule));
        }
        if spec.jitter != 0 {
            return Err(RequestError::invalid("spec.jitter", rule));
        }
    }
    // Check the whole policy as the scheduler will read it.
    Plan::of(&spec, Time(0)).map_err(|e| wrong(&e))?;
    Ok(spec)
}

/// Parses whether a policy's VMs form a consistency group, and how they are quiesced. The outer `None` means "not specified".
pub fn together(message: Option<&v1::PolicySpec>) -> Result<Option<Option<GroupQuiesce>>, RequestError> {
    match message.map_or("", |message| message.together.as_str()) {
        "" => Ok(None),
        "none" => Ok(Some(None)),
        word => {
            let known = GroupQuiesce::ALL.into_iter().find(|together| together.word() == word);
            let rule = || RequestError::invalid("spec.together", "must be freeze, suspend or none");
            known.map(|together| Some(Some(together))).ok_or_else(rule)
        }
    }
}

fn wrong(error: &PlanError) -> RequestError {
    RequestError::invalid(format!("spec.{}", error.field()), error.to_string())
}

fn check_lengths(message: &v1::PolicySpec) -> Result<(), RequestError> {
    let texts = [
        ("spec.schedule", &message.schedule),
        ("spec.retention", &message.retention),
        ("spec.jitter", &message.jitter),
        ("spec.late_after", &message.late_after),
    ];
    let windows = message.windows.iter().map(|window| ("spec.windows", window));
    for (field, text) in texts.into_iter().chain(windows) {
        if text.len() > TEXT_MAX {
            return Err(RequestError::invalid(
                field,
                format!("must have at most {TEXT_MAX} bytes"),
            ));
        }
    }
    if message.windows.len() > WINDOWS_READ_MAX {
        return Err(RequestError::invalid(
            "spec.windows",
            format!("at most {WINDOWS_READ_MAX} are read"),
        ));
    }
    Ok(())
}

/// The time zone of the policy `name`, if a request names none. [`State::default_zone`] explains `of_leader`.
#[doc(hidden)]
pub fn default_zone(state: &State, name: &str, of_leader: &str) -> String {
    let present = super::resolve::policy(state, name)
        .ok()
        .and_then(|id| state.policies().get(&id));
    state
        .default_zone(present.map(|row| &*row.spec.zone), of_leader)
        .to_owned()
}

/// Keeps the saved schedule if the request repeats its text. A saved cron line may mean something else than the same line entered now
/// ([`Schedule::written`]), and a change of the retention must not change the schedule.
pub fn keep_schedule(spec: &mut PolicySpec, asked: Option<&v1::PolicySpec>, kept: &PolicySpec) {
    let asked = asked.and_then(|asked| asked.schedule.parse::<Schedule>().ok());
    if asked.is_some_and(|asked| asked.to_string() == kept.schedule) {
        spec.schedule.clone_from(&kept.schedule);
    }
}

/// Normalises a text by parsing and printing it. An empty text stays empty.
fn one_form<T, E>(field: &str, text: &str, read: fn(&str) -> Result<T, E>) -> Result<String, RequestError>
where
    T: std::fmt::Display,
    E: std::fmt::Display,
{
    match text.trim() {
        "" => Ok(String::new()),
        text => match read(text) {
            Ok(value) => Ok(value.to_string()),
            Err(e) => Err(RequestError::invalid(field, e.to_string())),
        },
    }
}

/// Parses and normalises time windows.
pub fn windows(field: &str, texts: &[String]) -> Result<Vec<String>, RequestError> {
    if texts.is_empty() {
        return Ok(Vec::new());
    }
    let bytes_max = WINDOWS_READ_MAX * TEXT_MAX;
    if texts.iter().map(String::len).sum::<usize>() > bytes_max {
        return Err(RequestError::invalid(
            field,
            format!("must have at most {bytes_max} bytes"),
        ));
    }
    let windows: Windows = texts
        .join("; ")
        .parse()
        .map_err(|error: WindowsError| RequestError::invalid(field, error.to_string()))?;
    Ok(windows.0.iter().map(ToString::to_string).collect())
}

pub(crate) fn spec_message(spec: &PolicySpec) -> v1::PolicySpec {
    v1::PolicySpec {
        name: spec.name.clone(),
        schedule: spec.schedule.clone(),
        zone: spec.zone.clone(),
        windows: spec.windows.clone(),
        jitter: span_text(spec.jitter),
        retention: spec.retention.clone(),
        priority: spec.priority,
        late_after: span_text(spec.late_after),
        // The policy's row does not have these settings.
        together: String::new(),
        drills: None,
        copies: None,
    }
}

/// Describes a policy in plain sentences.
pub fn words(spec: &PolicySpec) -> Vec<String> {
    let mut words = Vec::new();
    words.push(match calendar(spec) {
        Ok(Some(calendar)) => format!("Each item is backed up {}.", calendar.words()),
        Ok(None) => String::from("It has no schedule, so Tresor backs up its items only when somebody asks."),
        Err(e) => format!("Its schedule has an error: {e}."),
    });
    words.push(match spec.retention.trim() {
        "" => String::from("It has no retention, so every point stays until somebody removes it."),
        text => match text.parse::<Retention>() {
            Ok(retention) => format!("It keeps of each item {}.", retention.words()),
            Err(e) => format!("Its retention has an error, so every point stays: {e}."),
        },
    });
    match (spec.late_after, spec.schedule.is_empty()) {
        (0, true) => {}
        (0, false) => words.push(format!(
            "An item is late {} after a backup was due.",
            span_in_words(LATE_GRACE_MS)
        )),
        (late, _) => words.push(format!(
            "An item is late {} after its last successful backup; with a schedule, the next backup must also be overdue by that time or one hour, whichever is shorter.",
            span_in_words(late)
        )),
    }
    match spec.priority {
        0 => {}
        priority if priority > 0 => words.push(format!("Its jobs run before others (priority {priority}).")),
        priority => words.push(format!("Its jobs run after others (priority {priority}).")),
    }
    words
}

/// The input of retention: an item's visible points, the newest first.
pub fn retained(state: &State, item: ItemId) -> impl Iterator<Item = PointView<PointId>> + '_ {
    state.points_of(item).filter_map(|id| {
        let point = state.points().get(&id).filter(|point| point.hidden.is_none())?;
        Some(PointView {
            id,
            time: point.time.timestamp(),
            keep_until: point.keep_until.map(Time::timestamp),
            held: point.held.is_some(),
            damaged: point.harmed,
        })
    })
}

/// A duration in words: `26 hours`.
pub(crate) fn span_in_words(milliseconds: i64) -> String {
    const DAY: u64 = 24 * 3600;
    let seconds = u64::try_from(milliseconds / 1000).unwrap_or(0);
    if seconds >= 2 * DAY {
        // Beyond two days, hours are noise.
        let days = seconds / DAY;
        return format!("{days} days");
    }
    let coarse = match seconds {
        0..120 => seconds,
        120..7200 => seconds - seconds % 60,
        _ => seconds - seconds % 3600,
    };
    span_words(Duration::from_secs(coarse))
}

/// Previews a policy from `now` on: its next `runs`, and which of these points it keeps. With `runs` 0 it shows a few.
pub fn preview(
    spec: &PolicySpec,
    anchor: Time,
    points: &[PointView<PointId>],
    now: Time,
    runs: u32,
) -> Result<v1::PreviewPolicyResponse, RequestError> {
    let ready = Plan::of(spec, anchor).map_err(|error| wrong(&error))?;
    let now = now.timestamp();
    let calendar = ready.calendar.as_ref();
    let held = match (calendar, &ready.retention) {
        (Some(calendar), Some(retention)) => Some(holds(calendar, retention, now)),
        _ => None,
    };
    let mut words = words(spec);
    if let Some(PointCountEstimate {
        points_max,
        is_simulated: true,
    }) = held
    {
        words.push(stored_texts::points_held_sentence(points_max));
    }
    let verdict = |verdict: &Verdict<PointId>| v1::PointVerdict {
        point: verdict.id.to_string(),
        time: verdict.time.to_string(),
        stays: verdict.is_kept(),
        because: verdict.reasons.iter().map(ToString::to_string).collect(),
    };
    Ok(v1::PreviewPolicyResponse {
        words,
        runs: calendar
            .map(|calendar| {
                next_runs(calendar, now)
                    .take(if runs == 0 {
                        RUNS_DEFAULT
                    } else {
                        RUNS_MAX.min(runs as usize)
                    })
                    .map(|run| run.starts_from.to_string())
                    .collect()
            })
            .unwrap_or_default(),
        points: plan(points, ready.retention.as_ref(), &ready.zone, now)
            .iter()
            .map(verdict)
            .collect(),
        points_held: held.map_or(0, |held| held.points_max),
        has_drills: false,
        points_expiring: None,
        zone: spec.zone.clone(),
    })
}

#[cfg(test)]
#[expect(clippy::unwrap_used, reason = "a failed unwrap is a failed test")]
mod tests {
    use super::*;

    fn message(schedule: &str, retention: &str) -> v1::PolicySpec {
        v1::PolicySpec {
            name: String::from("gold"),
            schedule: schedule.to_owned(),
            retention: retention.to_owned(),
            ..v1::PolicySpec::default()
        }
    }

    #[test]
    fn a_policy_is_kept_in_the_form_in_which_it_is_shown() {
        let mut asked = message("Weekly MON-fri 2:00", "daily 7,last  3");
        asked.zone = String::from("europe/berlin");
        asked.windows = vec![String::from("sat,sun 00:00-24:00"), String::from("mon-fri 20:00-6:00")];
        asked.jitter = String::from("90m");
        asked.late_after = String::from("8d");
        let spec = read(Some(&asked), "UTC").unwrap();
        assert_eq!(spec.schedule, "weekly mon-fri 02:00");
        assert_eq!(spec.zone, "Europe/Berlin");
        assert_eq!(spec.windows, ["mon-fri 20:00-06:00", "sat,sun 00:00-24:00"]);
        assert_eq!(spec.retention, "last 3, daily 7");
        let shown = spec_message(&spec);
        assert_eq!((shown.jitter.as_str(), shown.late_after.as_str()), ("1h30m", "8d"));
        assert_eq!(read(Some(&shown), "UTC").unwrap(), spec, "what is shown means the same");
    }

    #[test]
    fn a_preview_of_a_dense_schedule_shows_a_bounded_number_of_runs() {
        let spec = read(Some(&message("every 15m", "")), "UTC").unwrap();
        let runs = |asked| preview(&spec, Time(0), &[], Time(0), asked).unwrap().runs.len();
        assert_eq!([0, 7, u32::MAX].map(runs), [RUNS_DEFAULT, 7, RUNS_MAX]);
    }

    #[test]
    fn the_built_in_policy_is_asked_for_by_its_name_alone() {
        let asked = v1::PolicySpec {
            name: String::from("daily"),
            ..v1::PolicySpec::default()
        };
        let spec = read(Some(&asked), "Europe/Berlin").unwrap();
        assert_eq!(spec, built_in("Europe/Berlin"));
        assert!(Plan::of(&spec, Time(0)).is_ok());
        let shown = spec_message(&spec);
        assert_eq!(
            read(Some(&shown), "UTC").unwrap(),
            spec,
            "its texts are in the form that is shown"
        );
        let mut other = asked.clone();
        other.retention = String::from("last 1");
        assert_eq!(
            read(Some(&other), "UTC").unwrap().schedule,
            "",
            "who says something says all"
        );
    }

    #[test]
    fn each_wrong_text_is_named_with_its_rule() {
        let wrong = |field: &str, change: &dyn Fn(&mut v1::PolicySpec)| {
            let mut asked = message("daily 02:00", "last 3");
            change(&mut asked);
            let error = read(Some(&asked), "UTC").unwrap_err();
            let RequestError::Invalid { field: found, .. } = &error else {
                panic!("{error:?}")
            };
            assert_eq!(found, &format!("spec.{field}"), "{error}");
        };
        wrong("schedule", &|asked| asked.schedule = String::from("sometimes"));
        wrong("schedule", &|asked| asked.schedule = String::from("cron 0 0 30 2 *"));
        wrong("schedule", &|asked| asked.schedule = "x".repeat(5000));
        wrong("zone", &|asked| asked.zone = String::from("Berlin"));
        wrong("windows", &|asked| asked.windows = vec![String::from("always")]);
        wrong("windows", &|asked| asked.windows = vec![String::new()]);
        wrong("windows", &|asked| {
            asked.windows = vec![String::from("mon 01:00-02:00"); 1000];
        });
        wrong("jitter", &|asked| asked.jitter = String::from("25h"));
        wrong("jitter", &|asked| asked.jitter = String::from("soon"));
        wrong("retention", &|asked| asked.retention = String::from("last 0"));
        wrong("late_after", &|asked| asked.late_after = String::from("26"));
        wrong("windows", &|asked| {
            asked.schedule.clear();
            asked.windows = vec![String::from("mon 01:00-02:00")];
        });
        wrong("jitter", &|asked| {
            asked.schedule.clear();
            asked.jitter = String::from("1h");
        });
        assert!(read(None, "UTC").is_err());
    }

    #[test]
    fn a_policy_says_in_words_what_it_does() {
        assert_eq!(
            words(&built_in("Europe/Berlin")),
            [
                "Each item is backed up every day at 02:00 Europe/Berlin, each item up to 1 hour later.",
                "It keeps of each item the last 3 points, and the newest of each of the last 7 days, 4 weeks and 12 months with a point.",
                "An item is late 26 hours after its last successful backup; with a schedule, the next backup must also be overdue by that time or one hour, whichever is shorter.",
            ]
        );
        let empty = PolicySpec {
            zone: String::from("UTC"),
            priority: -1,
            ..PolicySpec::default()
        };
        assert_eq!(words(&empty).len(), 3);
        assert!(words(&empty)[1].contains("every point stays"));
    }

    #[test]
    fn spans_in_words_are_as_coarse_as_they_are_long() {
        for (milliseconds, text) in [
            (59_000, "59 seconds"),
            (61_000, "1 minute and 1 second"),
            (3_599_000, "59 minutes"),
            (26 * 3_600_000, "26 hours"),
            (49 * 3_600_000, "2 days"),
            (-5, "0 seconds"),
        ] {
            assert_eq!(span_in_words(milliseconds), text);
        }
    }
}
