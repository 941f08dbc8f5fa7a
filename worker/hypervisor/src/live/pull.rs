//! The orders by which QEMU moves what is below an image into that image. Pure.
//!
//! ◆ By itself, QEMU ends the move by taking the name of what is below out of the image. It may have tables in memory then that tell where the data are. If it dies, the image
//! reads zeros there. So it is told to wait with all data moved, until the tables are in the file.

use std::borrow::Cow;

use serde_json::{Value, json};

use super::hypervisor::Pulled;

/// An order for QEMU: its name, and its arguments.
pub(super) type Order = (&'static str, Value);

/// The job that moves data into the image of a disk.
fn job(target: &str) -> String {
    format!("tresor-pull-{target}")
}

/// Begins. `node` is that of the image.
pub(super) fn begin(target: &str, node: &str) -> Order {
    let order = json!({ "job-id": job(target), "device": node, "auto-finalize": false });
    ("block-stream", order)
}

/// Has a job that waits take the name of what is below out of the image.
pub(super) fn finish(target: &str) -> Order {
    ("job-finalize", json!({ "id": job(target) }))
}

/// Ends the job. What was moved stays in the image, and so does the name.
pub(super) fn leave(target: &str) -> Order {
    ("block-job-cancel", json!({ "device": job(target) }))
}

/// How far it is, by the answer to `query-block-jobs`. None: there is no such job.
pub(super) fn progress(jobs: &[Value], target: &str) -> Option<Pulled> {
    let id = job(target);
    let found = jobs.iter().find(|found| found["device"] == id)?;
    match found["status"].as_str() {
        Some("pending") => Some(Pulled::All),
        _ => found["offset"].as_u64().map(Pulled::Bytes),
    }
}

/// The file of an image, by the name that QEMU has for it. That is a description where the image has not been told itself what is below it.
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
        for (status, pulled) in [("running", Pulled::Bytes(8)), ("pending", Pulled::All)] {
            assert_eq!(progress(&[job(status)], "vda"), Some(pulled), "{status}");
        }
        assert_eq!(progress(&[job("running")], "vdb"), None);
    }
}
