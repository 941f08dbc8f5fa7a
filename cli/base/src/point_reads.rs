//! Reports the damage that a command meets while it reads a point itself, as `serve` and `files` do in a home.
//!
//! Only a worker may report to the damage table. So the command has the node verify that point, which meets the same damage.

use std::collections::VecDeque;
use std::convert::Infallible;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use tresor_proto::v1::StartVerifyRequest;
use tresor_storage::vault::Vault;
use tresor_vocabulary::ids::PointId;
use tresor_vocabulary::level::Level;

use crate::app::App;
use crate::error::CliError;

/// A console opens the vault anew for each point, and closes idle points long before it has so many.
const READS_MAX: usize = 64;
const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// The points that this process reads, one for each opened vault.
#[derive(Default)]
pub struct PointReads(Mutex<VecDeque<PointRead>>);

struct PointRead {
    vault: Arc<Vault>,
    point: PointId,
    state: ReadState,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum ReadState {
    Clean,
    MetDamage,
    Reported,
}

impl PointRead {
    fn refresh(&mut self) -> ReadState {
        if self.state == ReadState::Clean && (self.vault.take_loss().is_some() || !self.vault.damage_met().is_empty()) {
            self.state = ReadState::MetDamage;
        }
        self.state
    }
}

impl PointReads {
    /// Call this before the point is read. It replaces the vault's previous point, unless that one has met damage.
    pub fn begin(&self, vault: &Arc<Vault>, point: PointId) {
        let mut reads = self.0.lock().expect("no holder of this lock panics");
        if let Some(read) = reads.iter_mut().find(|read| Arc::ptr_eq(&read.vault, vault)) {
            if read.refresh() == ReadState::Clean {
                read.point = point;
            }
            return;
        }
        if reads.len() == READS_MAX {
            reads.pop_front();
        }
        reads.push_back(PointRead {
            vault: Arc::clone(vault),
            point,
            state: ReadState::Clean,
        });
    }

    fn unreported(&self) -> Option<PointId> {
        let mut reads = self.0.lock().expect("no holder of this lock panics");
        reads
            .iter_mut()
            .find_map(|read| (read.refresh() == ReadState::MetDamage).then_some(read.point))
    }

    fn mark_reported(&self, point: PointId) {
        let mut reads = self.0.lock().expect("no holder of this lock panics");
        for read in reads.iter_mut().filter(|read| read.point == point) {
            read.state = ReadState::Reported;
        }
    }
}

/// Reports damage while a command runs. Call [`report`] once more after its end.
pub async fn keep_reporting(app: &App) -> Infallible {
    loop {
        tokio::time::sleep(POLL_INTERVAL).await;
        report(app).await;
    }
}

/// Starts a verify of each point whose reads have met damage. A command with `--store` has no node to tell.
pub async fn report(app: &App) {
    let Some(node) = app.node_of_home().filter(|_| app.store().is_none()) else {
        return;
    };
    while let Some(point) = app.point_reads.unreported() {
        let request = StartVerifyRequest {
            point: point.to_string(),
            level: Level::All.word().to_owned(),
            ..Default::default()
        };
        app.screen.say(&match node.start_verify(request).await {
            Ok(job) => format!("warning: a store has damage, so job {} verifies point {point}", job.id),
            Err(error) => format!(
                "warning: a store has damage, but no verify has started: {}; run `tresor vault verify --point {point} --level all`",
                CliError::from(error).chain()
            ),
        });
        app.point_reads.mark_reported(point);
    }
}
