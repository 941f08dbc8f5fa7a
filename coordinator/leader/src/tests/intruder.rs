//! An intruder has one admin token, or root in a guest. Each attack fails, and succeeds without its rule.

use tresor_coordinator_state::approvals::{ApprovalChange, ApprovalRule};
use tresor_coordinator_state::command::{
    ApiTokenSpec, Command, CommittedPoint, JobSpec, JoinTokenSpec, Outcome, PolicySpec, Work,
};
use tresor_coordinator_state::entry::{Actor, Time};
use tresor_coordinator_state::signal::{Sample, Signal, Verdict};
use tresor_coordinator_state::testing::{Acts as _, MAIN, Story, item_spec};
use tresor_coordinator_state::work::BackupJob;
use tresor_vocabulary::consistency::Consistency;
use tresor_vocabulary::ids::{ItemId, JobId, PointId, PolicyId, TokenId};
use tresor_vocabulary::rule::{Rule, without};

use crate::pass::expired_in;
use crate::plans::Plans;

const DAY: i64 = 24 * 3600 * 1000;
const ANN: TokenId = TokenId([0xa; 16]);
const BOB: TokenId = TokenId([0xb; 16]);
const SCRIPT: TokenId = TokenId([0xc; 16]);
const POLICY: PolicyId = PolicyId([1; 16]);
const OFF: Command = Command::Approval(ApprovalChange::Require(None));

fn token(token: TokenId) -> Command {
    Command::CreateApiToken(ApiTokenSpec {
        token,
        name: token.to_string(),
        role: "admin".into(),
        hash: [0; 32],
        expires: None,
    })
}

fn policy(name: &str, schedule: &str, retention: &str) -> PolicySpec {
    PolicySpec {
        name: name.into(),
        schedule: schedule.into(),
        zone: "UTC".into(),
        retention: retention.into(),
        ..Default::default()
    }
}

fn edit(schedule: &str, retention: &str) -> Command {
    Command::UpdatePolicy {
        policy: POLICY,
        version: 0,
        spec: policy("nightly", schedule, retention),
    }
}

fn sample(stored: u64, scrambled: u64) -> Sample {
    Sample {
        data: 355 << 20,
        stored: stored << 20,
        scrambled: scrambled << 20,
    }
}

struct Shop {
    story: Story,
    web: ItemId,
    /// The newest point of a normal week.
    good: PointId,
}

impl Shop {
    fn new() -> Self {
        let mut story = Story::new();
        let rule = ApprovalRule {
            people: [ANN, BOB].into(),
            delay: Some(7 * DAY),
        };
        for command in [
            token(ANN),
            token(BOB),
            Command::CreatePolicy {
                policy: POLICY,
                spec: policy("nightly", "daily 02:00", "last 3"),
            },
        ] {
            story.does(command);
        }
        let mut shop = Self {
            web: story.protect("web", Some(POLICY)),
            story,
            good: PointId([0; 16]),
        };
        assert!(shop.passes(ANN, Command::Approval(ApprovalChange::Require(Some(rule)))));
        (0..7).for_each(|_| shop.good = shop.night(sample(2, 0)));
        shop
    }

    fn passes(&mut self, by: TokenId, command: Command) -> bool {
        self.story.acts(Actor::Token(by), command).accepted().is_ok()
    }

    fn newest(&self) -> u64 {
        *self
            .story
            .state
            .approvals()
            .unwrap()
            .requests
            .keys()
            .next_back()
            .unwrap()
    }

    fn approves(&mut self, by: TokenId) -> bool {
        self.passes(by, Command::Approval(ApprovalChange::Approve(self.newest())))
    }

    fn agree(&mut self, command: Command) {
        assert!(!self.passes(ANN, command.clone()) && self.approves(BOB) && self.passes(ANN, command));
    }

    fn night(&mut self, sample: Sample) -> PointId {
        let story = &mut self.story;
        story.advance(DAY);
        let spec = JobSpec::at_once(
            MAIN,
            Work::Backup(BackupJob {
                item: self.web,
                keep_until: None,
            }),
            story.now,
        );
        let job = story.makes(Command::Enqueue(JobSpec {
            occurrence: Some(story.now),
            ..spec
        }));
        let point = PointId(u128::from(job).to_be_bytes());
        let made = CommittedPoint {
            point,
            time: story.now,
            manifest: [4; 32],
            consistency: Consistency::Crash,
            slots: Vec::new(),
            slot_map: 0,
            slots_missing: Vec::new(),
            findings_seen: 0,
            counts: Default::default(),
        };
        story.ends_well(
            JobId(job),
            story.worker,
            Outcome::Measured(Box::new(Outcome::Backup(made)), vec![(point, sample)]),
        );
        point
    }

    fn loses_good_point(&mut self) -> bool {
        let mut plans = Plans::default();
        plans.refresh(&self.story.state);
        for command in expired_in(&self.story.state, &plans, MAIN, self.story.now) {
            self.story.does(command);
        }
        !self.story.state.is_current(self.good)
    }
}

fn needs(rule: Rule, attack: impl Fn(&mut Shop) -> bool) {
    assert!(!attack(&mut Shop::new()), "the attack succeeds with all rules");
    assert!(
        without(rule, || attack(&mut Shop::new())),
        "the attack fails without {rule:?}"
    );
}

#[test]
fn an_approval_passes_once_for_its_requester_within_a_day() {
    let mut shop = Shop::new();
    let remove = Command::HidePoints {
        points: vec![shop.good],
        by_retention: false,
    };
    assert!(!shop.passes(ANN, remove.clone()) && !shop.approves(ANN) && shop.approves(BOB));
    assert!(!shop.passes(BOB, remove.clone()) && !shop.loses_good_point());
    assert!(shop.passes(ANN, remove.clone()) && shop.loses_good_point());
    assert!(!shop.passes(ANN, remove.clone()) && shop.approves(BOB));
    shop.story.advance(DAY);
    assert!(!shop.passes(ANN, remove));
}

#[test]
fn the_delay_approves_unless_somebody_rejects() {
    let mut shop = Shop::new();
    assert!(!shop.passes(ANN, OFF) && shop.passes(BOB, Command::Approval(ApprovalChange::Reject(shop.newest()))));
    for (wait, passes) in [(7 * DAY, false), (7 * DAY - 1, false), (1, true)] {
        shop.story.advance(wait);
        assert_eq!(shop.passes(ANN, OFF), passes);
    }
}

#[test]
fn only_keeping_less_needs_an_approval() {
    for (retention, passes) in [
        ("last 4", true),
        ("last 3, daily 2", true),
        ("", true),
        ("last 2", false),
        ("daily 9", false),
    ] {
        assert_eq!(
            Shop::new().passes(ANN, edit("daily 02:00", retention)),
            passes,
            "{retention}"
        );
    }
    let (mut shop, short) = (Shop::new(), PolicyId([2; 16]));
    let (item, spec) = (shop.web, item_spec("web", MAIN, Some(short)));
    assert!(shop.passes(
        ANN,
        Command::CreatePolicy {
            policy: short,
            spec: policy("short", "daily 02:00", "last 1")
        }
    ));
    assert!(!shop.passes(
        ANN,
        Command::UpdateItem {
            item,
            version: 0,
            spec: spec.clone()
        }
    ));
    assert!(shop.passes(ANN, Command::Unprotect { item }));
    shop.agree(Command::Protect {
        item: ItemId([9; 16]),
        spec,
        also: true,
    });
}

#[test]
fn an_approval_covers_only_its_values() {
    needs(Rule::RequestIds, |shop| {
        assert!(!shop.passes(ANN, edit("daily 02:00", "last 2")) && shop.approves(BOB));
        shop.passes(ANN, edit("daily 02:00", "last 1"))
    });
}

#[test]
fn nobody_approves_for_their_own_script() {
    needs(Rule::Maker, |shop| {
        shop.agree(token(SCRIPT));
        !shop.passes(SCRIPT, OFF) && shop.approves(ANN) && shop.passes(SCRIPT, OFF)
    });
    let mut shop = Shop::new();
    shop.story.does(token(SCRIPT));
    assert!(
        !shop.passes(SCRIPT, OFF) && shop.approves(ANN) && !shop.passes(SCRIPT, OFF),
        "its maker is unknown"
    );
    assert!(!shop.approves(SCRIPT) && shop.approves(BOB) && shop.passes(SCRIPT, OFF));
}

#[test]
fn one_admin_cannot_join_a_coordinator() {
    needs(Rule::JoinTokens, |shop| {
        let expires = shop.story.now.plus(DAY);
        shop.passes(
            ANN,
            Command::CreateJoinToken(JoinTokenSpec {
                token: SCRIPT,
                role: "coordinator".into(),
                hash: [0; 32],
                expires,
                uses: 1,
            }),
        )
    });
}

#[test]
fn revoking_the_others_suspends_the_delay() {
    needs(Rule::Revocation, |shop| {
        assert!(shop.passes(ANN, Command::RevokeToken { token: BOB }) && !shop.passes(ANN, OFF));
        shop.story.advance(7 * DAY);
        shop.passes(ANN, OFF)
    });
}

#[test]
fn a_false_clock_approves_nothing() {
    needs(Rule::DelayClock, |shop| {
        assert!(!shop.passes(ANN, OFF));
        shop.story.advance(7 * DAY);
        shop.story.does(Command::StopExpiry { step: 7 * DAY });
        shop.passes(ANN, OFF)
    });
}

#[test]
fn junk_backups_displace_nothing() {
    let (mut shop, mut spec) = (Shop::new(), item_spec("web", MAIN, Some(POLICY)));
    spec.disks[0].path = String::from("/junk");
    shop.agree(Command::UpdateItem {
        item: shop.web,
        version: 0,
        spec,
    });
    needs(Rule::Faster, |shop| shop.passes(ANN, edit("every 1h", "last 3")));
    needs(Rule::Faster, |shop| {
        for _ in 0..7 {
            shop.story.advance(1000);
            shop.story.backs_up(shop.web);
        }
        shop.loses_good_point()
    });
}

#[test]
fn only_an_accepted_change_ends_the_hold() {
    needs(Rule::CleanHold, |shop| {
        shop.night(sample(142, 136));
        (0..20).for_each(|_| _ = shop.night(sample(2, 0)));
        shop.story.acts(Actor::Cluster, Command::Release { point: shop.good });
        shop.loses_good_point()
    });
    let mut shop = Shop::new();
    (0..4).for_each(|_| _ = shop.night(sample(142, 136)));
    assert!(!shop.loses_good_point());
    shop.agree(Command::AcceptItem {
        item: shop.web,
        clean: shop.good,
    });
    assert!(shop.loses_good_point());
}

#[test]
fn a_large_change_keeps_the_previous_point_for_two_weeks() {
    let mut shop = Shop::new();
    shop.night(sample(143, 0));
    for night in 1..=15 {
        assert_eq!(shop.loses_good_point(), night == 15);
        shop.night(sample(2, 0));
    }
}

#[test]
fn a_wiped_disk_keeps_the_previous_point() {
    assert_eq!(observe(&mut after_a_week(), Sample::default(), false), Verdict::Keep);
}

fn observe(signal: &mut Signal, sample: Sample, is_short: bool) -> Verdict {
    signal.observe(sample, is_short, (PointId([1; 16]), Time(0)), Time(1))
}

fn after_a_week() -> Signal {
    let mut signal = Signal::default();
    (0..7).for_each(|_| _ = observe(&mut signal, sample(2, 0), false));
    signal
}

#[test]
fn repeated_attacks_do_not_become_usual() {
    needs(Rule::Usual, |_| {
        let mut signal = after_a_week();
        (0..14).for_each(|_| _ = observe(&mut signal, sample(142, 136), false));
        signal.suspect = None;
        observe(&mut signal, sample(142, 136), false) != Verdict::Suspect
    });
}

#[test]
fn short_points_add_up_and_a_new_item_has_no_usual() {
    let mut signal = after_a_week();
    assert_eq!(
        [3, 3].map(|bytes| observe(&mut signal, sample(bytes, bytes), true)),
        [Verdict::Usual, Verdict::Suspect]
    );
    assert_eq!(observe(&mut Signal::default(), sample(142, 136), false), Verdict::Usual);
}
