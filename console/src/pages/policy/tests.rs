use tresor_vocabulary::failure::Kind;

use super::*;
use crate::testing::{Cluster, assert_harmless, frame, html, query_of};

fn gold() -> v1::Policy {
    v1::Policy {
        version: 7,
        items: 2,
        spec: Some(v1::PolicySpec {
            name: String::from("gold"),
            schedule: String::from("every 4h"),
            zone: String::from("Europe/Berlin"),
            ..v1::PolicySpec::default()
        }),
        ..v1::Policy::default()
    }
}

fn preview() -> v1::PreviewPolicyResponse {
    let point = |time: &str, stays| v1::PointVerdict {
        time: time.to_owned(),
        stays,
        ..v1::PointVerdict::default()
    };
    v1::PreviewPolicyResponse {
        has_drills: false,
        points_expiring: None,
        words: vec![String::from("Backs up every 4 hours.")],
        runs: vec![String::from("2026-12-21T05:30:00Z")],
        points: vec![
            point("2026-12-20T21:30:00Z", true),
            point("2026-11-03T01:30:00Z", false),
        ],
        points_held: 33,
        zone: String::from("Europe/Berlin"),
    }
}

#[test]
fn what_people_typed_stays_text() {
    assert_harmless(|name| {
        let text = || name.to_owned();
        let page = Page {
            form: PolicyForm::new(&v1::PolicySpec::default(), &[text()], true),
            frame: frame(),
            name: text(),
            version: 1,
            items: 0,
            items_text: text(),
            spec: v1::PolicySpec {
                name: text(),
                schedule: text(),
                zone: text(),
                jitter: text(),
                retention: text(),
                late_after: text(),
                windows: vec![text()],
                ..v1::PolicySpec::default()
            },
            item: text(),
            preview: Some(Preview {
                words: vec![text()],
                runs: vec![text()],
                zone: text(),
                timeline: String::new(),
                points: Some(Points {
                    now: text(),
                    stay: text(),
                    go: vec![text()],
                    more: 2,
                }),
            }),
            unclear: String::new(),
            wrong: Some(text()),
            command: text(),
            why: None,
        };
        page.render().unwrap()
    });
}

#[tokio::test]
async fn a_page_tells_what_becomes_of_the_points_of_an_item() {
    let item = v1::Item {
        spec: Some(v1::ItemSpec {
            name: String::from("billing"),
            ..v1::ItemSpec::default()
        }),
        ..v1::Item::default()
    };
    let items = v1::ListItemsResponse {
        items: vec![item],
        ..v1::ListItemsResponse::default()
    };
    let cluster = Cluster::new()
        .answers("GetPolicy", &gold())
        .answers("ListItems", &items)
        .answers("PreviewPolicy", &preview());
    let html = html(show(cluster.ask("name=gold")).await);
    for part in ["Monday 21 December 2026, 06:30", "3 Nov 02:30", "every 4h"] {
        assert!(html.contains(part), "{part}");
    }
    let asked: Vec<v1::PreviewPolicyRequest> = cluster.asked("PreviewPolicy");
    assert_eq!(asked[0].item, "billing");
}

#[tokio::test]
async fn a_form_that_is_not_saved_keeps_what_was_typed() {
    let cluster = Cluster::new()
        .answers("GetPolicy", &gold())
        .refuses("PreviewPolicy", Kind::Invalid, "schedule is not clear")
        .refuses("UpdatePolicy", Kind::Invalid, "schedule is not clear");
    let key = "key=00000000000000000000000000000007";
    let form =
        format!("{key}&edit=1&name=gold&called=gold&schedule=now+and+then&windows=sat+20:00-22:00%0d%0a&version=7");
    let html = html(change(cluster.ask(&form)).await);
    assert!(html.contains("now and then") && html.contains("schedule is not clear"));
    let asked: Vec<v1::UpdatePolicyRequest> = cluster.asked("UpdatePolicy");
    let spec = asked[0].spec.clone().unwrap();
    assert_eq!(
        (asked[0].version, spec.windows),
        (7, vec![String::from("sat 20:00-22:00")])
    );
}

#[tokio::test]
async fn whoever_saves_what_somebody_else_has_changed_hears_it_and_can_save_again() {
    let cluster = Cluster::new().answers("GetPolicy", &gold()).refuses(
        "UpdatePolicy",
        Kind::Fenced,
        "somebody else has changed policy gold",
    );
    let form = "key=00000000000000000000000000000007&edit=1&name=gold&called=gold&version=";
    let told = html(change(cluster.ask(&format!("{form}6"))).await);
    assert!(
        told.contains("Saving now overwrites") && told.contains("name=\"version\" value=\"7\""),
        "{told}"
    );
    let other = html(change(cluster.ask(&format!("{form}7"))).await);
    assert!(!other.contains("Saving now overwrites"), "{other}");
    let looks = html(show(cluster.ask("edit=1&name=gold&called=gold&version=6")).await);
    assert!(looks.contains("name=\"version\" value=\"6\""), "{looks}");
}

#[tokio::test]
async fn a_new_policy_is_shown_when_it_is_saved() {
    let cluster = Cluster::new().answers("CreatePolicy", &gold());
    let form = "key=00000000000000000000000000000007&edit=1&called=gold";
    let Reply::Go(to) = create(cluster.ask(form)).await.unwrap() else {
        panic!("it goes on to the policy");
    };
    assert_eq!(to, "/policy?name=gold");
}

#[test]
fn a_policy_can_be_made_with_a_command() {
    let spec = v1::PolicySpec {
        name: String::from("very good"),
        windows: vec![String::from("sat 20:00-22:00")],
        ..usual("UTC")
    };
    assert_eq!(
        command(&v1::PolicySpec::default(), &spec),
        "tresor policy create 'very good' --schedule 'daily 02:00' --zone UTC --jitter 1h --retention 'daily 14, weekly 8, monthly 12' --late-after 26h --window 'sat 20:00-22:00'"
    );
    assert_eq!(command(&spec, &spec), "tresor policy show 'very good'");
    let changed = v1::PolicySpec {
        name: String::from("good"),
        retention: String::new(),
        windows: Vec::new(),
        priority: -5,
        ..spec.clone()
    };
    assert_eq!(
        command(&spec, &changed),
        "tresor policy edit 'very good' --rename good --retention '' --priority -5 --no-windows"
    );
}

#[tokio::test]
async fn an_untouched_form_saves_every_setting_as_it_was() {
    let texts = |texts: &[&str]| Vec::from_iter(texts.iter().map(|text| (*text).to_owned()));
    let spec = v1::PolicySpec {
        name: String::from("gold"),
        schedule: String::from("cron 0 2 * * 1-5"),
        zone: String::from("Etc/GMT+3"),
        windows: texts(&["mon-fri 20:00-06:00", "sat,sun 00:00-24:00"]),
        jitter: String::from("7m"),
        retention: String::from("last 3, weekly 5"),
        priority: -2,
        late_after: String::from("3d"),
        together: String::from("suspend"),
        drills: Some(v1::DrillSchedule {
            every: String::from("3d"),
            windows: texts(&["sat-sun 01:00-05:00"]),
            checks: Some(v1::DrillChecks {
                checks: texts(&["hook:orders", "port:10.0.0.5:5432", "port:443", "agent"]),
                timeout: String::from("20m"),
            }),
        }),
        copies: Some(v1::BackupCopies {
            vault: String::from("archive"),
            retention: String::from("yearly 7"),
        }),
    };
    let policy = v1::Policy {
        spec: Some(spec.clone()),
        ..gold()
    };
    let cluster = Cluster::new().answers("GetPolicy", &policy);
    let form = query_of(&html(show(cluster.ask("name=gold")).await));
    change(cluster.ask(&form)).await.unwrap();
    change(cluster.ask(&form.replace("drill_every=3d", "drill_every=")))
        .await
        .unwrap();
    let asked: Vec<v1::UpdatePolicyRequest> = cluster.asked("UpdatePolicy");
    assert_eq!(asked[0].spec, Some(spec));
    assert_eq!(asked[1].spec.clone().unwrap().drills.unwrap().every, "off");
}
