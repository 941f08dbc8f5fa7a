//! A fixed story: a first backup needs five nights, and garbage collection runs on each day between them.

use std::path::Path;

use tresor_proto::v1;
use tresor_testkit::random::Random;
use tresor_vocabulary::values::{JobKind, JobState};

use super::{HOUR_MS, Operator, POLL_MS, accepted, ask};
use crate::cluster::{WORKERS, idempotency_key};
use crate::oracle::MAIN;
use crate::story::Story;
use crate::trace;
use crate::verdict::{Failure, Promise};

const ITEM: &str = "large";
/// The link, in bytes a second, and the length of a night's backup window.
const RATE: u64 = 4 << 20;
const WINDOW_MS: u64 = 64_000;
/// The disk needs 4.5 windows.
const DISK_BYTES: u64 = RATE * WINDOW_MS / 1000 * 9 / 2;
const NIGHTS_MAX: u32 = 6;
/// After so many nights the other items' points expire daily, so garbage collection runs daily.
const EARLIER_NIGHTS: u32 = 10;

pub(crate) fn play(seed: u64, folder: &Path) -> Result<(), Failure> {
    let story = Story::plain();
    let operator = Operator::begin(seed, &story, folder);
    let random = &mut Random::seeded(seed);
    for _ in 0..EARLIER_NIGHTS {
        operator.begin_night(random);
        operator.settle()?;
    }
    let disk = random.bytes(DISK_BYTES as usize);
    operator.protect_large_item(&disk);
    for night in 1..=NIGHTS_MAX {
        operator.begin_night(random);
        if operator.backs_up_for_a_night(night) {
            trace::remark(&format!("the first backup has ended in night {night}"));
            return operator.check_large_item(&disk);
        }
        let runs = operator.garbage_collections();
        for _ in 0..2 {
            operator.jump(10 * HOUR_MS);
            operator.world.run_for(20 * POLL_MS);
        }
        let status = accepted(ask!(operator, get_status, GetStatusRequest {})).unwrap_or_default();
        let progress = status
            .attention
            .iter()
            .find(|warning| warning.contains("the first backup of large"));
        trace::remark(progress.map_or("status does not name the first backup", String::as_str));
        trace::remark(&format!(
            "jobs of garbage collection: {runs} at dawn, {} at dusk",
            operator.garbage_collections()
        ));
    }
    Err(Promise::JobsEnd.broken(format!("the first backup has not ended in {NIGHTS_MAX} nights")))
}

impl Operator<'_> {
    fn protect_large_item(&mut self, disk: &[u8]) {
        let path = self.folder.join("large.raw");
        std::fs::write(&path, disk).unwrap();
        trace::command(&format!("item protect {ITEM} large.raw --vault {MAIN}"));
        let spec = Some(v1::ItemSpec {
            name: ITEM.into(),
            vault: MAIN.into(),
            disks: vec![v1::AdminDisk {
                name: String::from("vda"),
                path: path.display().to_string(),
                format: String::from("raw"),
            }],
            ..Default::default()
        });
        let idempotency_key = idempotency_key();
        accepted(ask!(
            self,
            protect_item,
            ProtectItemRequest {
                idempotency_key,
                spec,
                no_policy: true
            }
        ));
    }

    /// Returns whether the backup has ended within the window. Else it is cancelled, or its workers crash.
    fn backs_up_for_a_night(&mut self, night: u32) -> bool {
        trace::command(&format!("backup --item {ITEM} --limit-upload 4MiB/s --detach"));
        let limit = Some(v1::LimitRule {
            upload: Some(RATE),
            ..Default::default()
        });
        let job = ask!(
            self,
            start_backup,
            StartBackupRequest {
                idempotency_key: idempotency_key(),
                item: ITEM.into(),
                limit
            }
        );
        let id = accepted(job).expect("a healthy cluster queues a backup").id;
        self.world.run_for(WINDOW_MS);
        if ask!(self, get_job, GetJobRequest { id }).is_ok_and(|job| job.state() == Some(JobState::Done)) {
            return true;
        }
        let crashes = night.is_multiple_of(2);
        if crashes {
            trace::remark("both workers crash");
            WORKERS.into_iter().for_each(|worker| self.world.crash(worker));
        }
        trace::command(&format!("job cancel {id}"));
        let idempotency_key = idempotency_key();
        accepted(ask!(self, cancel_job, CancelJobRequest { idempotency_key, id }));
        if crashes {
            WORKERS
                .into_iter()
                .for_each(|worker| self.cluster.start(&mut self.world, worker));
        }
        self.world.run_for(WINDOW_MS);
        false
    }

    fn garbage_collections(&mut self) -> usize {
        let kind = JobKind::Sweep.word().into();
        let done = ask!(self, list_jobs, ListJobsRequest { page_size: 1000, kind });
        done.map_or(0, |list| list.jobs.len())
    }

    fn check_large_item(&mut self, disk: &[u8]) -> Result<(), Failure> {
        let path = self.folder.join("large-restored.raw");
        trace::command(&format!(
            "restore {ITEM} --to large-restored.raw --worker {}",
            WORKERS[0]
        ));
        let job = ask!(
            self,
            start_restore,
            StartRestoreRequest {
                idempotency_key: idempotency_key(),
                point: ITEM.into(),
                host: WORKERS[0].into(),
                path: path.display().to_string(),
            }
        );
        match self.succeeds(job) && std::fs::read(&path).unwrap() == disk {
            true => Ok(()),
            false => Err(Promise::RightBytes.broken(String::from("the large item does not restore"))),
        }
    }
}
