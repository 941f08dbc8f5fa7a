//! The QMP commands that stream backing data into an image. Pure.
//!
//! ◆ By default QEMU ends the job by removing the backing file name, while mapping tables may still be only in memory.
//! After a crash the image would read zeros there. So auto-finalize is off, and the job waits until the tables are in the file.

use std::borrow::Cow;

use serde_json::{Value, json};

use super::hypervisor::StreamProgress;

/// A QMP command and its arguments.
pub(super) type QmpCommand = (&'static str, Value);

/// The id of a disk's streaming job.
pub(super) fn job(target: &str) -> String {
    format!("tresor-pull-{target}")
}

/// Starts streaming into the image at `node`.
pub(super) fn begin(target: &str, node: &str) -> QmpCommand {
    let order = json!({ "job-id": job(target), "device": node, "auto-finalize": false });
    ("block-stream", order)
}

/// Finalizes a pending job, which removes the image's backing file name.
pub(super) fn finish(target: &str) -> QmpCommand {
    ("job-finalize", json!({ "id": job(target) }))
}

/// Cancels the job. The streamed data and the backing file name stay in the image.
pub(super) fn leave(target: &str) -> QmpCommand {
    ("block-job-cancel", json!({ "device": job(target) }))
}

/// The job's progress in the reply to `query-block-jobs`; `None` if there is no such job.
pub(super) fn progress(jobs: &[Value], target: &str) -> Option<StreamProgress> {
    let id = job(target);
    let found = jobs.iter().find(|found| found["device"] == id)?;
    match found["status"].as_str() {
        Some("pending") => Some(StreamProgress::All),
        _ => found["offset"].as_u64().map(StreamProgress::Bytes),
    }
}

/// The file path in QEMU's name for an image. That name is a `json:` description if the backing file does not come from the image's header.
pub(super) fn file(name: &str) -> Cow<'_, str> {
    let described = name.strip_prefix("json:");
    let described: Option<Value> = described.and_then(|text| serde_json::from_str(text).ok());
    match described.as_ref().and_then(|image| image["file"]["filename"].as_str()) {
        Some(file) => Cow::Owned(file.to_owned()),
        None => Cow::Borrowed(name),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_image_is_known_by_its_file_however_qemu_calls_it() {
        let described = r#"json:{"backing": {"driver": "raw"}, "driver": "qcow2", "file": {"driver": "file", "filename": "/vm/a.qcow2"}}"#;
        for name in ["/vm/a.qcow2", described] {
            assert_eq!(file(name), "/vm/a.qcow2");
        }
        assert_eq!(file("json:{"), "json:{");
    }

    #[test]
    fn only_a_job_that_waits_has_moved_all() {
        let job = |status: &str| json!({ "device": "tresor-pull-vda", "status": status, "offset": 8, "len": 8 });
        for (status, pulled) in [("running", StreamProgress::Bytes(8)), ("pending", StreamProgress::All)] {
            assert_eq!(progress(&[job(status)], "vda"), Some(pulled), "{status}");
        }
        assert_eq!(progress(&[job("running")], "vdb"), None);
    }
}
