//! Random rounds against a plain model. Anything happens to the machine, to its bitmaps, to the worker and to the scratch space, between backups and while one
//! runs. Each point has the disks of its moment, and each disk is read in full only where its record of changes was lost.
//!
//! `TRESOR_SEED` replays the rounds. `TRESOR_ROUNDS=500` makes so many of them.

use std::sync::Arc;
use std::time::Duration;

use tresor_proto::v1;
use tresor_storage::bounds::SEGMENT;
use tresor_testkit::wait::Wait;
use tresor_tests::machine::Trouble;
use tresor_tests::random::{Random, Replay, seed};
use tresor_worker::live::Bitmaps;

use super::{Guest, PAUSE, Story, until_begun, until_free, write};

const WEB: &str = "web";
/// Sectors of the smallest and of the largest disk. Most disks end within a segment.
const SECTORS: [u64; 2] = [SEGMENT / 512, 3 * SEGMENT / 512];
/// Disks that are added to a machine, at most.
const ADDED_MAX: usize = 2;

/// How a disk is read.
const CHANGES: &str = "changes";
const LOST: &str = "the dirty bitmap is missing or broken";
const NEW: &str = "the last point does not have this disk";

/// What happens in a round.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Event {
    Nothing,
    PowerCycle,
    MachineKilled,
    BitmapsDropped,
    ShrunkAndGrown,
    Resized,
    DiskAdded,
    WorkerKilledInBackup,
    MachineKilledInBackup,
    ScratchFullInBackup,
}

impl Event {
    const ALL: [Self; 10] = [
        Self::Nothing,
        Self::PowerCycle,
        Self::MachineKilled,
        Self::BitmapsDropped,
        Self::ShrunkAndGrown,
        Self::Resized,
        Self::DiskAdded,
        Self::WorkerKilledInBackup,
        Self::MachineKilledInBackup,
        Self::ScratchFullInBackup,
    ];
}

struct Rounds {
    story: Story,
    random: Random,
    /// The sizes of the machine's disks.
    sizes: Vec<usize>,
    disks_max: usize,
    /// What the next backup says of each disk.
    how: Vec<&'static str>,
    /// What has not happened yet: everything happens once before anything does again.
    deck: Vec<Event>,
}

fn size(random: &mut Random) -> usize {
    let [smallest, largest] = SECTORS;
    512 * (smallest + random.below(largest - smallest)) as usize
}

/// Half of the rounds, with so many disks at first.
async fn play(bitmaps: Bitmaps, disks: usize) {
    let seed = seed(disks as u64);
    let _replay = Replay(seed);
    let rounds: u32 = std::env::var("TRESOR_ROUNDS").map_or(30, |rounds| rounds.parse().unwrap());
    let mut random = Random::seeded(seed);
    let sizes: Vec<usize> = (0..disks).map(|_| size(&mut random)).collect();
    let story = Story::unprotected(bitmaps, &[(WEB, &sizes)]).await;
    // Nothing is read in full because it is time for that.
    let machine = v1::MachineSpec {
        read_all_every: 10_000,
        ..Default::default()
    };
    story.protect_as(WEB, machine).await;
    story.back_up(WEB).await;
    let mut played = Rounds {
        story,
        random,
        how: vec![CHANGES; disks],
        disks_max: disks + ADDED_MAX,
        sizes,
        deck: Vec::new(),
    };
    for round in 0..rounds.div_ceil(2) {
        Box::pin(played.next(round)).await;
    }
    played.story.end().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long tier"]
async fn long_whatever_happens_every_point_has_the_disk_of_its_moment() {
    Box::pin(play(Bitmaps::Images, 1)).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long tier"]
async fn long_whatever_happens_every_point_has_all_eight_disks_of_its_moment() {
    Box::pin(play(Bitmaps::Images, 8)).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "long tier"]
async fn long_whatever_happens_bitmaps_in_memory_miss_no_change() {
    Box::pin(play(Bitmaps::Memory, 2)).await;
}

impl Rounds {
    async fn next(&mut self, round: u32) {
        let host = Arc::clone(&self.story.host);
        for _ in 0..self.random.below(4) {
            write(&host, WEB, &self.sizes, &mut self.random).await;
        }
        let event = self.draw();
        let what = format!("round {round}, {event:?}");
        self.before_backup(event).await;

        let guest = Guest::start(&host, WEB, &self.sizes, self.random.bits());
        let job = self.story.begin(WEB).await;
        let first = job.id;
        let guest = self.while_it_runs(event, guest).await;
        let made = self.settle(job).await;
        let is_machine_killed = event == Event::MachineKilledInBackup;
        if is_machine_killed && made.id != first {
            self.how.fill(LOST);
        }
        assert_eq!(read_by_name(&made), self.how, "{what}");
        // A machine that was killed after its point counted has lost the records since then.
        let next = if is_machine_killed && made.id == first {
            LOST
        } else {
            CHANGES
        };
        self.how.fill(next);
        let moment = host.moment(WEB).await;
        self.story.assert_has(&made, &moment, &what).await;
        guest.stop().await;
        assert!(host.is_free(WEB).await, "{what}: the machine is held, or has a job");
    }

    fn draw(&mut self) -> Event {
        if self.deck.is_empty() {
            self.deck.extend(Event::ALL);
        }
        let at = self.random.below(self.deck.len() as u64) as usize;
        self.deck.swap_remove(at)
    }

    async fn before_backup(&mut self, event: Event) {
        let host = &self.story.host;
        let disk = self.random.below(self.sizes.len() as u64) as usize;
        let adds_disk = event == Event::DiskAdded && self.sizes.len() < self.disks_max;
        let restarts = adds_disk || matches!(event, Event::PowerCycle | Event::ShrunkAndGrown | Event::Resized);
        if restarts && host.config().bitmaps == Bitmaps::Memory {
            self.how.fill(LOST);
        }
        match event {
            Event::PowerCycle => {
                host.power_off(WEB).await;
                host.start(WEB).await;
            }
            Event::MachineKilled => {
                host.kill(WEB).await;
                host.start(WEB).await;
                self.how.fill(LOST);
            }
            Event::BitmapsDropped => {
                host.drop_bitmaps(WEB, disk).await;
                self.how[disk] = LOST;
            }
            Event::ShrunkAndGrown => {
                host.power_off(WEB).await;
                let smallest = 1 + self.random.below(self.sizes[disk] as u64 / 512) as usize;
                host.resize(WEB, disk, 512 * smallest).await;
                host.resize(WEB, disk, self.sizes[disk]).await;
                host.start(WEB).await;
            }
            Event::Resized => {
                host.power_off(WEB).await;
                self.sizes[disk] = size(&mut self.random);
                host.resize(WEB, disk, self.sizes[disk]).await;
                host.start(WEB).await;
            }
            Event::DiskAdded if adds_disk => {
                host.power_off(WEB).await;
                self.sizes.push(size(&mut self.random));
                host.add_disk(WEB, self.sizes[self.sizes.len() - 1]).await;
                host.start(WEB).await;
                self.how.push(NEW);
            }
            Event::ScratchFullInBackup => host.trouble(WEB, Trouble::ScratchFull).await,
            Event::Nothing | Event::DiskAdded | Event::WorkerKilledInBackup | Event::MachineKilledInBackup => {}
        }
    }

    /// Disturbs the backup that was asked for. Answers the guest that writes from then on.
    async fn while_it_runs(&mut self, event: Event, guest: Guest) -> Guest {
        if !matches!(event, Event::WorkerKilledInBackup | Event::MachineKilledInBackup) {
            return guest;
        }
        let host = Arc::clone(&self.story.host);
        until_begun(&host, WEB).await;
        tokio::time::sleep(Duration::from_millis(self.random.below(700))).await;
        if event == Event::WorkerKilledInBackup {
            self.story.kill_worker();
            return guest;
        }
        guest.stop().await;
        host.kill(WEB).await;
        host.start(WEB).await;
        Guest::start(&host, WEB, &self.sizes, self.random.bits())
    }

    /// The job when it is done. If its first attempt has failed, that of another one: the next attempt would come only after half a minute.
    async fn settle(&self, job: v1::Job) -> v1::Job {
        let wait = Wait::begin().every(PAUSE);
        loop {
            let now = self.story.job(job.id).await;
            if now.state == "done" {
                return now;
            }
            if now.attempts.iter().any(|attempt| !attempt.kind.is_empty()) {
                break;
            }
            wait.tick(format!("{now:?}")).await;
        }
        until_free(&self.story.host, WEB).await;
        // The attempt after a lost one begins at once, and may win the race with this call.
        if let Err(refusal) = self.story.try_cancel(job.id).await {
            let ended = self.story.job(job.id).await;
            assert_eq!(ended.state, "done", "{refusal}: {ended:?}");
            return ended;
        }
        self.story.back_up(WEB).await
    }
}

/// How each disk was read, in the order of their names.
fn read_by_name(job: &v1::Job) -> Vec<&str> {
    let report = job.report.as_ref().unwrap();
    let mut disks: Vec<_> = report
        .disks
        .iter()
        .map(|disk| (&disk.name, disk.read.as_str()))
        .collect();
    disks.sort_unstable();
    disks.into_iter().map(|(_, read)| read).collect()
}
