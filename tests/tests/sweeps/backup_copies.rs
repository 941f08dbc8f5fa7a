//! Two years of nightly backups, with two weeks at home and seven years in another vault.

use jiff::civil::{Date, date};
use jiff::tz::TimeZone;
use jiff::{Timestamp, ToSpan as _};
use tresor_coordinator::lead::backup_copies::{CopyLag, PolicyCopies};
use tresor_coordinator::lead::pass::{Cursor, expired_points};
use tresor_coordinator::lead::plans::Plans;
use tresor_coordinator::state::command::PolicySpec;
use tresor_coordinator::state::entry::Time;
use tresor_tests::sweeps::{CopyAttempt, CopyTarget};
use tresor_vocabulary::ids::PolicyId;

use super::*;

const POLICY: PolicyId = PolicyId([5; 16]);
const FIRST_NIGHT: Date = date(2026, 11, 21);
/// The last point of a year is due in this month. The retention at home would expire it after two weeks.
const OUTAGE: Range<Date> = date(2026, 12, 30)..date(2027, 1, 30);

struct TwoVaults {
    cluster: Arc<Cluster>,
    target: CopyTarget,
    item: ItemId,
    plans: Plans,
}

impl TwoVaults {
    async fn new(at_home: &str, elsewhere: &str) -> Self {
        let cluster = Cluster::new().await;
        cluster.log.raises_version();
        let spec = PolicySpec {
            name: "nightly".into(),
            zone: "UTC".into(),
            retention: at_home.into(),
            ..PolicySpec::default()
        };
        cluster.log.does(Command::CreatePolicy { policy: POLICY, spec });
        let item = cluster.protects();
        let mut spec = cluster.log.read(|state| state.items().get(&item).unwrap().spec.clone());
        spec.policy = Some(POLICY);
        cluster.log.does(Command::UpdateItem { item, version: 0, spec });
        let target = CopyTarget::new(&cluster, POLICY, elsewhere).await;
        let mut plans = Plans::default();
        cluster.log.read(|state| plans.refresh(state));
        Self {
            cluster,
            target,
            item,
            plans,
        }
    }

    fn sets_clock(&self, day: Date, hour: i8) {
        let time: Timestamp = TimeZone::UTC.to_timestamp(day.at(hour, 0, 0, 0)).unwrap();
        self.cluster.log.passes(Time::from(time).since(self.cluster.log.now()));
    }

    fn applies_retention(&self) {
        let (log, now) = (&self.cluster.log, self.cluster.log.now());
        for command in log.read(|state| expired_points(state, &self.plans, &mut Cursor::default(), now)) {
            log.does(command);
        }
    }

    fn lag(&self) -> CopyLag {
        let now = self.cluster.log.now();
        self.cluster
            .log
            .read(|state| PolicyCopies::of(state, &self.plans, self.item).unwrap().lag(now))
    }

    /// Plays all nights up to `last`. Returns the number of copies that were committed.
    async fn plays_until(&self, last: Date) -> usize {
        let (mut random, mut copies) = (Random::seeded(1), 0);
        for (number, day) in (0..).zip(FIRST_NIGHT.series(1.day()).take_while(|day| *day <= last)) {
            self.sets_clock(day, 2);
            self.cluster
                .backs_up(self.item, &of_parts(&[(number, 4096)]), How::default())
                .await;
            self.applies_retention();
            if OUTAGE.contains(&day) {
                self.target.copies_due_points(CopyAttempt::FindsNoStore).await;
            } else {
                if random.one_in(2) {
                    self.target.copies_due_points(CopyAttempt::IsKilled).await;
                }
                self.sets_clock(day, 4);
                copies += self.target.copies_due_points(CopyAttempt::Succeeds).await;
            }
            self.applies_retention();

            let lag = self.lag();
            assert_eq!(
                lag == CopyLag::Late,
                (date(2027, 1, 2)..OUTAGE.end).contains(&day),
                "{day}: {lag:?}"
            );
        }
        copies
    }

    /// Asserts that home has the last 14 nights, and the target exactly these. All of them must restore.
    async fn assert_points(&self, last: Date, copied: &[Date]) {
        let [at_home, elsewhere] = self.cluster.log.read(|state| {
            [self.item, state.copy_items_of(self.item).next().unwrap()].map(|item| {
                let points = state.points_of(item).rev().filter(|id| state.is_current(*id));
                Vec::from_iter(points.map(|id| {
                    TimeZone::UTC
                        .to_datetime(state.points().get(&id).unwrap().time.timestamp())
                        .date()
                }))
            })
        });
        assert_eq!(at_home, Vec::from_iter((last - 13.days()).series(1.day()).take(14)));
        assert_eq!(elsewhere, copied);
        assert_eq!(self.target.restores_copies_of(self.item).await, Ok(copied.len()));
        assert_eq!(self.cluster.loses().await, None);
    }
}

#[tokio::test]
async fn a_due_point_outlasts_its_retention_while_the_target_is_away() {
    let (vaults, last) = (
        TwoVaults::new("daily 14", "monthly 12, yearly 7").await,
        date(2027, 2, 2),
    );
    assert_eq!(vaults.plays_until(last).await, 4);
    vaults
        .assert_points(last, &[date(2026, 11, 30), date(2026, 12, 31), date(2027, 1, 31)])
        .await;
}

#[tokio::test]
#[ignore = "long tier"]
async fn long_each_vault_has_exactly_its_points_after_two_years() {
    let (vaults, last) = (
        TwoVaults::new("daily 14", "monthly 12, yearly 7").await,
        date(2028, 11, 21),
    );
    assert_eq!(
        vaults.plays_until(last).await,
        1 + 24,
        "the first point, and one for each month"
    );
    let months = date(2027, 11, 1).series(1.month()).take(12).map(Date::last_of_month);
    vaults
        .assert_points(last, &Vec::from_iter(std::iter::once(date(2026, 12, 31)).chain(months)))
        .await;
}

#[tokio::test]
async fn copies_are_late_although_each_due_point_is_new_and_no_job_has_tried() {
    let (vaults, mut lags) = (TwoVaults::new("last 1", "last 1").await, Vec::new());
    for night in 0..3 {
        vaults.cluster.log.passes(DAY);
        vaults.cluster.backs_up(vaults.item, &disk(night), How::default()).await;
        if night == 0 {
            vaults.target.copies_due_points(CopyAttempt::Succeeds).await;
        }
        vaults.applies_retention();
        lags.push(vaults.lag());
    }
    assert_eq!(lags, [CopyLag::Current, CopyLag::Pending, CopyLag::Late]);
}
