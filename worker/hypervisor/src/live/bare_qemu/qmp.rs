//! A QMP client. QEMU serves one client at a time, so each connection lasts for only one operation while other clients wait.

use std::path::Path;
use std::time::Duration;

use serde_json::{Value, json};
use tokio::io::{AsyncBufReadExt as _, AsyncReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::net::UnixStream;

/// Line length limit. The image descriptions of the largest VMs take a few hundred kilobytes.
const LINE_MAX: u64 = 16 << 20;
const LOOK: Duration = Duration::from_millis(20);

#[derive(Debug, thiserror::Error)]
pub(super) enum QmpError {
    #[error("{0}")]
    Refused(String),
    #[error("QEMU does not run")]
    Off,
    #[error("{0}")]
    Broken(String),
}

impl From<std::io::Error> for QmpError {
    fn from(error: std::io::Error) -> Self {
        match error.kind() {
            std::io::ErrorKind::NotFound | std::io::ErrorKind::ConnectionRefused => Self::Off,
            _ => Self::Broken(error.to_string()),
        }
    }
}

#[derive(Debug)]
pub(super) struct Qmp(BufReader<UnixStream>);

impl Qmp {
    pub(super) async fn connect(socket: &Path) -> Result<Self, QmpError> {
        let mut qmp = Self(BufReader::new(UnixStream::connect(socket).await?));
        qmp.line().await?;
        qmp.ask("qmp_capabilities", json!({})).await?;
        Ok(qmp)
    }

    async fn line(&mut self) -> Result<Value, QmpError> {
        let mut line = Vec::new();
        (&mut self.0).take(LINE_MAX).read_until(b'\n', &mut line).await?;
        if line.last() != Some(&b'\n') {
            return Err(QmpError::Broken(String::from("QEMU has closed the connection")));
        }
        serde_json::from_slice(&line).map_err(|error| QmpError::Broken(error.to_string()))
    }

    pub(super) async fn ask(&mut self, command: &str, arguments: Value) -> Result<Value, QmpError> {
        let order = json!({ "execute": command, "arguments": arguments });
        self.0.get_mut().write_all(format!("{order}\n").as_bytes()).await?;
        loop {
            let mut answer = self.line().await?;
            if let Some(error) = answer.get("error") {
                let why = error["desc"].as_str().unwrap_or("it did not say why");
                return Err(QmpError::Refused(format!("{command}: {why}")));
            }
            // Else it is an event.
            if let Some(answer) = answer.get_mut("return") {
                return Ok(answer.take());
            }
        }
    }

    /// Runs a query that returns a list.
    pub(super) async fn list(&mut self, command: &str) -> Result<Vec<Value>, QmpError> {
        match self.ask(command, json!({})).await? {
            Value::Array(all) => Ok(all),
            _ => Err(QmpError::Broken(format!("{command} was answered with no list"))),
        }
    }

    /// Runs `blockdev-create` and waits for its job.
    pub(super) async fn create(&mut self, options: Value) -> Result<(), QmpError> {
        const JOB: &str = "tresor-create";
        self.ask("blockdev-create", json!({ "job-id": JOB, "options": options }))
            .await?;
        loop {
            let jobs = self.list("query-jobs").await?;
            let Some(job) = jobs.iter().find(|job| job["id"] == JOB) else {
                return Err(QmpError::Broken(String::from("an image is not made any more")));
            };
            if job["status"] == "concluded" {
                self.ask("job-dismiss", json!({ "id": JOB })).await?;
                return match job["error"].as_str() {
                    None => Ok(()),
                    Some(why) => Err(QmpError::Refused(format!("blockdev-create: {why}"))),
                };
            }
            tokio::time::sleep(LOOK).await;
        }
    }
}
