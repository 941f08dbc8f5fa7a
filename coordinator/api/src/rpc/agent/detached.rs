//! Handles workers' reports about detached jobs.

use std::collections::BTreeSet;

use tresor_coordinator_leader::detached::{DetachedJobStatus, standing};
use tresor_coordinator_state::State;
use tresor_coordinator_state::command::{Command, Work};
use tresor_coordinator_state::entry::Actor;
use tresor_coordinator_state::work::FilesJob;
use tresor_coordinator_view::fields::line;
use tresor_proto::v1;
use tresor_vocabulary::ids::{JobId, PointId, WorkerId};
use tresor_vocabulary::values::AuditAction;

use super::super::refused::{Answer, Refused};
use super::{AgentService, own_attempt, report_parsing};

/// Maximum length of a file reader's name, in bytes.
const BY_MAX: usize = 255;
/// Maximum paths per call.
const PATHS_MAX: usize = 1000;
/// Bytes of paths per audit entry. The audit trail truncates texts longer than 512 bytes.
const PATHS_BYTES: usize = 180;

/// The jobs of lease-less detached processes that have ended, and those that are unknown to the log.
pub(super) fn over(state: &State, apart: &[v1::Apart]) -> (Vec<u64>, Vec<u64>) {
    let with = |wanted: DetachedJobStatus| -> Vec<u64> {
        let of = apart.iter().filter(|process| {
            let point = <[u8; 16]>::try_from(&*process.point).map(PointId);
            point.is_ok_and(|point| standing(state, JobId(process.job), point) == wanted)
        });
        of.map(|process| process.job).collect()
    };
    (with(DetachedJobStatus::Ended), with(DetachedJobStatus::Unknown))
}

/// The points that a worker's processes of `jobs` read.
pub(super) fn points_of(state: &State, worker: WorkerId, apart: &[v1::Apart], jobs: &[u64]) -> BTreeSet<PointId> {
    let point_of = |process: &v1::Apart| {
        let point = PointId::from_slice(&process.point).ok()?;
        (!state.is_source(worker) || state.believes_source_reads(worker, JobId(process.job), point)).then_some(point)
    };
    let of_jobs = apart.iter().filter(|process| jobs.contains(&process.job));
    of_jobs.filter_map(point_of).collect()
}

/// Splits paths into texts that fit audit entries, so that no path is truncated.
fn texts(paths: &[String]) -> Vec<String> {
    let mut texts: Vec<String> = Vec::new();
    for path in paths {
        let mut rest = path.as_str();
        while !rest.is_empty() {
            let (piece, more) = rest.split_at(rest.floor_char_boundary(PATHS_BYTES));
            rest = more;
            match texts.last_mut() {
                Some(text) if text.len() + piece.len() + 2 <= PATHS_BYTES => {
                    text.push_str(", ");
                    text.push_str(piece);
                }
                _ => texts.push(piece.to_owned()),
            }
        }
    }
    texts
}

impl AgentService {
    /// Records in the audit trail who reads which files.
    pub(super) async fn note_files(
        &self,
        worker: WorkerId,
        request: v1::NoteFilesRequest,
    ) -> Answer<v1::NoteFilesResponse> {
        let (job, epoch) = report_parsing::lease_id(request.id.as_ref())?;
        let by = line("by", request.by, BY_MAX)?;
        if request.paths.len() > PATHS_MAX {
            return Err(Refused::invalid("paths", format!("must be {PATHS_MAX} at most")));
        }
        let handle = &self.services.handle;
        handle.barrier().await?;
        let point = handle.read(|state| match own_attempt(state, worker, job, epoch)?.0.spec.work {
            Work::Files(FilesJob { point, .. }) => Ok::<_, Refused>(point),
            _ => Err(Refused::invalid("id", "is of a job that reads no files")),
        })?;
        for paths in texts(&request.paths) {
            let note = Command::audit_note(AuditAction::ReadFiles, format!("by {by}, of point {point}: {paths}"));
            handle.change(Actor::Worker(worker), None, note).await?;
        }
        Ok(v1::NoteFilesResponse {})
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_path_is_named_whole() {
        let paths = [
            String::from("/etc/fstab"),
            String::from("/srv"),
            "/ä".repeat(300),
            String::from("/home"),
        ];
        let texts = texts(&paths);
        assert!(texts.iter().all(|text| text.len() <= PATHS_BYTES), "{texts:?}");
        assert_eq!(texts[0], "/etc/fstab, /srv");
        let all: String = texts.concat().replace(", ", "");
        assert_eq!(all, paths.concat());
    }
}
