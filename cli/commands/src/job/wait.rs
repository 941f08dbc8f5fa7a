//! Waits for a job. Shows progress, reconnects after a broken connection, and asks what to do with the job on an interrupt.

use std::time::Duration;

use jiff::Timestamp;
use tokio::time::{Instant, sleep, sleep_until};
use tresor_cli_base::app::App;
use tresor_cli_base::cluster::{Cluster, ClusterError, HomeNode as _};
use tresor_cli_base::confirm::ask;
use tresor_cli_base::error::CliError;
use tresor_cli_base::screen::Watch;
use tresor_cli_base::signals::{Interrupts, ReceivedSignal, STOPPING, end_at_next};
use tresor_proto::stored_texts::VM_DOWN;
use tresor_proto::v1::{Attempt, Job};
use tresor_vocabulary::counts::Counts;
use tresor_vocabulary::failure::Kind;
use tresor_vocabulary::human;
use tresor_vocabulary::values::{JobKind, JobState};

use super::output::about;
use crate::restore::qemu_options::options;

/// Delay before reopening a broken stream. A stopping server ends all its streams at once.
const PAUSE: Duration = Duration::from_secs(1);

/// How long a job may wait for a worker before the command prints a notice.
pub const UNBEGUN: Duration = Duration::from_secs(10);

/// Whether a job in this stage has a process that outlives this one. A VM may be running on its export.
pub(super) fn is_serving(stage: &str) -> bool {
    ["serving", VM_DOWN].contains(&stage)
}

/// Whether waiting for a restore is of no more use: it has ended, or its VM must be started first.
pub fn has_ended_or_stalls(job: &Job) -> bool {
    job.has_ended() || job.stage == VM_DOWN
}

/// What happens to a job if the command stops waiting for it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum InterruptChoice {
    Cancel,
    Leave,
    Wait,
}

/// Why the program stopped reading a stream.
enum WatchExit {
    /// The stream ended, and perhaps the job.
    Ended,
    Signal(ReceivedSignal),
    /// No worker has started the job within `UNBEGUN`.
    Unbegun,
}

/// Waits until a job has ended, successfully or not. Fails with [`CliError::Interrupted`] if a signal ends the wait.
pub async fn wait(app: &App, cluster: &Cluster, job: Job) -> Result<Job, CliError> {
    wait_until(app, cluster, job, has_ended).await
}

/// As [`wait`], until `is_ready` holds. It must hold for an ended job.
pub async fn wait_until(
    app: &App,
    cluster: &Cluster,
    mut job: Job,
    is_ready: impl Fn(&Job) -> bool,
) -> Result<Job, CliError> {
    let mut signals = Interrupts::listen()?;
    app.awaits(job.id);
    let item = Some(job.item.as_str()).filter(|item| !item.is_empty());
    let name = about(&job.kind, item, &job.vault);
    let mut bar = app.screen.follow(&name);
    if let Some(text) = joined_text(&job, app.now) {
        app.screen.note(&text);
    }
    // Do not report attempts that failed under earlier processes again.
    let known = job.attempts.len();
    let gives_up = |job: &Job| nobody_tries_again(app, job, known);
    let (mut told, mut is_told, mut is_retrying) = (known, false, false);
    let mut silent_until = Some(Instant::now() + UNBEGUN);
    let stops = |job: &Job| is_ready(job) || gives_up(job);
    while !is_ready(&job) {
        job = give_up(app, cluster, job, known).await?;
        if has_ended(&job) {
            return Ok(job);
        }
        let heard = |job: &Job| {
            if let Some(text) = put_off_text(job, told).filter(|_| !gives_up(job)) {
                told = job.attempts.len();
                app.screen.note(&text);
            }
            // A worker in this process prints its own warning.
            let was_retrying = std::mem::replace(&mut is_retrying, !job.retried_error.is_empty());
            if is_retrying && !was_retrying && !app.is_node() {
                app.screen.note(&format!(
                    "job {} is retrying: {}",
                    job.id,
                    human::plain(&job.retried_error)
                ));
            }
            if let (Some(text), false) = (options(job), is_told) {
                is_told = true;
                app.screen.say(&text);
            }
        };
        let came = match follow(cluster, &bar, &mut job, &mut signals, silent_until, &stops, heard).await? {
            WatchExit::Ended if stops(&job) => continue,
            WatchExit::Ended => {
                sleep(PAUSE).await;
                continue;
            }
            WatchExit::Unbegun => {
                silent_until = None;
                app.screen.note(&unbegun_text(job.id));
                continue;
            }
            WatchExit::Signal(came) => came,
        };
        // Hide the progress bar during the prompt.
        drop(bar);
        if came == ReceivedSignal::Terminate && job.kind() == Some(JobKind::Restore) && ends_with_command(app, &job) {
            // The worker stops with this process. Unlike a cancelled restore, it keeps its partial files.
            return Err(CliError::Interrupted);
        }
        match wish(app, &job, came, &mut signals).await? {
            InterruptChoice::Wait => bar = app.screen.follow(&name),
            InterruptChoice::Leave => {
                let id = job.id;
                app.screen.say(&format!(
                    "job {id} goes on; `tresor job watch {id}` waits for it, and `tresor job cancel {id}` ends it"
                ));
                return Err(CliError::Interrupted);
            }
            InterruptChoice::Cancel => {
                if app.is_node() {
                    app.screen.note(match job.kind() {
                        Some(JobKind::Drill) => "stopping the drill",
                        Some(JobKind::Backup) => {
                            "stopping; the next backup reuses what was stored (press Ctrl-C again to stop at once)"
                        }
                        _ => STOPPING,
                    });
                    tokio::spawn(end_at_next(signals));
                }
                cluster.cancel_job(job.id).await?;
                if !app.is_node() {
                    app.screen.say(&format!("job {} is being cancelled", job.id));
                }
                return Err(CliError::Interrupted);
            }
        }
    }
    // A node that runs for one command fails a backup after one attempt, so that the item counts as failing.
    let may_pass = job
        .attempts
        .last()
        .is_some_and(|last| !matches!(Kind::of(&last.kind), Some(Kind::Invalid | Kind::Cancelled)));
    if app.is_node_brief()
        && job.kind() == Some(JobKind::Backup)
        && job.state() == Some(JobState::Failed)
        && job.attempts.len() > known
        && may_pass
    {
        note_given_up(app, &job);
    }
    Ok(job)
}

fn note_given_up(app: &App, job: &Job) {
    app.screen.note(&format!(
        "job {} is not tried again, because `tresor node start` does not run",
        job.id
    ));
}

/// The notice for a job that still waits for a worker.
pub fn unbegun_text(id: u64) -> String {
    format!("no worker has begun job {id} yet; `tresor explain job {id}` says why")
}

/// Whether an attempt failed and a retry is pending. An attempt lost with the node's process does not count: it restarts within seconds.
pub fn is_put_off(job: &Job) -> bool {
    let failed = |last: &Attempt| !last.failure.is_empty() && Kind::of(&last.kind) != Some(Kind::Lost);
    job.state() == Some(JobState::Queued) && job.attempts.last().is_some_and(failed)
}

/// The notice for a failed attempt: its cause and the retry time. None if only the first `told` attempts have failed.
pub fn put_off_text(job: &Job, told: usize) -> Option<String> {
    let last = job.attempts.last().filter(|last| !last.failure.is_empty())?;
    if job.state() != Some(JobState::Queued) || job.attempts.len() <= told {
        return None;
    }
    let hint = if last.hint.is_empty() {
        String::new()
    } else {
        format!(" (hint: {})", human::plain(&last.hint))
    };
    Some(format!(
        "attempt {} failed on {}: {}{hint}; the next one begins at {}, unless you run `tresor job cancel {}`",
        last.number,
        human::plain(&last.worker),
        human::plain(&last.failure),
        human::in_zone(&job.not_before, &job.zone),
        job.id
    ))
}

/// The notice for attaching to a job whose retry is scheduled for later. None if the retry is due.
fn joined_text(job: &Job, now: Timestamp) -> Option<String> {
    let not_before: Timestamp = job.not_before.parse().ok()?;
    put_off_text(job, 0).filter(|_| not_before > now)
}

/// Whether an attempt after the first `known` ones has failed, and no node will be running to retry the job.
fn nobody_tries_again(app: &App, job: &Job, known: usize) -> bool {
    app.is_node_brief() && job.attempts.len() > known && is_put_off(job)
}

/// Ends a job that nothing would retry, so that the user sees the failure now. The job is shown as failed, with the attempt's reason.
pub async fn give_up(app: &App, cluster: &Cluster, mut job: Job, known: usize) -> Result<Job, CliError> {
    if !nobody_tries_again(app, &job, known) {
        return Ok(job);
    }
    // Another process may have taken over the node since the last check.
    if let Some(seat) = app.seat() {
        seat.look_again().await?;
    }
    if !nobody_tries_again(app, &job, known) {
        return Ok(job);
    }
    // Another command that waits for the job may have ended it already.
    cluster.end_job(job.id).await?;
    note_given_up(app, &job);
    job.state = String::from("failed");
    Ok(job)
}

/// Whether a job ends with this process, because the in-process worker runs it.
pub fn ends_with_command(app: &App, job: &Job) -> bool {
    app.is_node() && !is_serving(&job.stage)
}

/// Reads one stream of a job to its end.
async fn follow(
    cluster: &Cluster,
    bar: &Watch,
    job: &mut Job,
    signals: &mut Interrupts,
    silent_until: Option<Instant>,
    stops: &impl Fn(&Job) -> bool,
    mut heard: impl FnMut(&Job),
) -> Result<WatchExit, CliError> {
    show(bar, job);
    let opening = cluster.watch_job(job.id);
    let mut stream = tokio::select! {
        stream = opening => stream?,
        came = signals.next() => return Ok(WatchExit::Signal(came)),
    };
    loop {
        let unbegun = silent_until.filter(|_| job.state() == Some(JobState::Queued) && job.attempts.is_empty());
        let message = tokio::select! {
            message = stream.message() => message,
            came = signals.next() => return Ok(WatchExit::Signal(came)),
            () = sleep_until(unbegun.unwrap_or_else(Instant::now)), if unbegun.is_some() => return Ok(WatchExit::Unbegun),
        };
        match message {
            Ok(Some(now)) => {
                *job = now;
                show(bar, job);
                heard(job);
                if stops(job) {
                    return Ok(WatchExit::Ended);
                }
            }
            Ok(None) => return Ok(WatchExit::Ended),
            Err(status) => {
                // Reopen the stream if only the connection broke.
                cluster.judge(&status)?;
                return Ok(WatchExit::Ended);
            }
        }
    }
}

fn show(bar: &Watch, job: &Job) {
    let worker = if job.worker.is_empty() {
        String::new()
    } else {
        format!(" on {}", job.worker)
    };
    let stage = if job.stage.is_empty() { &job.state } else { &job.stage };
    bar.heard(&format!("{stage}{worker}"), job.bytes_done, job.bytes_total);
}

/// Asks the user what to do with the job. The job keeps running if there is no terminal, on SIGTERM, or after a second signal.
async fn wish(
    app: &App,
    job: &Job,
    came: ReceivedSignal,
    signals: &mut Interrupts,
) -> Result<InterruptChoice, CliError> {
    if ends_with_command(app, job) {
        return Ok(InterruptChoice::Cancel);
    }
    if came == ReceivedSignal::Terminate || !app.screen.can_ask() {
        return Ok(InterruptChoice::Leave);
    }
    let prompt = format!(
        "\nCancel job {}? y: cancel it; n: let it run; w: continue waiting [n] ",
        job.id
    );
    // Use a plain thread: at exit the runtime would wait for a blocking task that still reads the terminal.
    let (send, answer) = tokio::sync::oneshot::channel();
    std::thread::spawn(move || {
        // After a second signal the receiver is gone.
        let _ = send.send(ask(&prompt));
    });
    tokio::select! {
        line = answer => match line {
            Ok(line) => Ok(read_wish(&line?)),
            Err(_) => Ok(InterruptChoice::Leave),
        },
        _ = signals.next() => Ok(InterruptChoice::Leave),
    }
}

fn read_wish(line: &str) -> InterruptChoice {
    match line.to_ascii_lowercase().as_str() {
        "y" | "yes" => InterruptChoice::Cancel,
        "w" | "wait" => InterruptChoice::Wait,
        _ => InterruptChoice::Leave,
    }
}

pub fn has_ended(job: &Job) -> bool {
    job.has_ended()
}

/// Returns a job that is done. Any other end is an error with the kind of the last attempt.
pub fn done(job: Job) -> Result<Job, ClusterError> {
    let last = job.attempts.last();
    match job.state() {
        Some(JobState::Done) => Ok(job),
        Some(JobState::Running) if job.stage == VM_DOWN => Err(ClusterError::VmDown { job: job.id }),
        Some(JobState::Cancelled) => Err(ClusterError::JobCancelled {
            job: job.id,
            why: job.why,
        }),
        _ => {
            let said = last.filter(|attempt| !attempt.failure.is_empty());
            let report = job.report.as_ref();
            let counts = Counts::from(report.and_then(|report| report.counts).unwrap_or_default());
            Err(ClusterError::JobFailed {
                job: job.id,
                why: match said {
                    Some(attempt) => format!("{} (on {})", attempt.failure, attempt.worker),
                    None => job.why.clone(),
                },
                // A job that failed without an attempt could never succeed.
                kind: said.map_or(Kind::Invalid, |attempt| {
                    Kind::of(&attempt.kind).unwrap_or(Kind::Unsupported)
                }),
                hint: said.map(|attempt| attempt.hint.clone()).unwrap_or_default(),
                of_machine: report.is_some_and(|report| report.of_machine),
                requests: Box::new(counts.requests),
            })
        }
    }
}

pub async fn wait_done(app: &App, cluster: &Cluster, job: Job) -> Result<Job, CliError> {
    Ok(done(Box::pin(wait(app, cluster, job)).await?)?)
}

/// As [`wait_done`], for a job that this command just caused. An attempt that has already begun counts as this command's own.
pub async fn wait_new(app: &App, cluster: &Cluster, id: u64) -> Result<Job, CliError> {
    let mut job = cluster.get_job(id).await?;
    if !has_ended(&job) {
        job.attempts.clear();
    }
    Box::pin(wait_done(app, cluster, job)).await
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::job::running_job as running;
    use tresor_proto::v1::{Counts, Report};

    #[test]
    fn an_unclear_answer_leaves_the_job_running() {
        for (line, wish) in [
            ("y", InterruptChoice::Cancel),
            ("Yes", InterruptChoice::Cancel),
            ("w", InterruptChoice::Wait),
            ("n", InterruptChoice::Leave),
            ("", InterruptChoice::Leave),
            ("what?", InterruptChoice::Leave),
        ] {
            assert_eq!(read_wish(line), wish, "{line:?}");
        }
    }

    #[test]
    fn who_waits_hears_of_each_failed_attempt_once() {
        let mut job = Job {
            state: String::from("queued"),
            not_before: String::from("2026-03-10T12:01:00Z"),
            zone: String::from("Europe/Berlin"),
            ..running()
        };
        let count = job.attempts.len();
        job.attempts[count - 1].failure = String::from("the store at s3://b does not answer");
        let text = put_off_text(&job, count - 1).expect("it is news");
        assert!(
            text.contains("s3://b") && text.contains("T13:01:00+01:00") && text.contains("job cancel 812"),
            "{text}"
        );
        assert_eq!(put_off_text(&job, count), None);
        // Who joins the job hears of the last attempt, too, unless the next one is due.
        let joins = |now: &str| joined_text(&job, now.parse().expect("a time"));
        assert_eq!(joins("2026-03-10T12:00:30Z"), Some(text));
        assert_eq!(joins("2026-03-10T12:01:00Z"), None);
        job.state = String::from("running");
        assert_eq!(put_off_text(&job, 0), None);
    }

    #[test]
    fn a_failed_job_is_an_error_of_the_kind_of_its_last_attempt() {
        let mut job = Job {
            state: String::from("failed"),
            ..running()
        };
        job.attempts[1] = tresor_proto::v1::Attempt {
            failure: String::from("no space in s3://b"),
            kind: String::from("full"),
            ..job.attempts[1].clone()
        };
        let error = done(job).expect_err("it failed");
        assert_eq!(error.to_string(), "job 812 failed: no space in s3://b (on kvm-2)");
        assert_eq!(error.failure().code().number(), 8);
    }

    #[test]
    fn a_disk_that_fails_on_a_worker_is_no_store_that_does_not_answer_and_no_damage_of_a_vault() {
        let failed = |kind: &str, of_machine| {
            let mut job = Job {
                state: String::from("failed"),
                report: Some(Report {
                    of_machine,
                    counts: Some(Counts {
                        gets: 7,
                        ..Default::default()
                    }),
                    ..Default::default()
                }),
                ..running()
            };
            job.attempts[1].failure = String::from("could not read disk vda");
            job.attempts[1].kind = kind.to_owned();
            done(job).expect_err("it failed")
        };
        for (kind, of_machine, code) in [
            ("retry", true, 1),
            ("corrupt", true, 1),
            ("missing", true, 4),
            ("retry", false, 7),
            ("corrupt", false, 3),
        ] {
            let error = failed(kind, of_machine);
            assert_eq!(error.failure().code().number(), code, "{kind} {of_machine}");
            assert!(matches!(error, ClusterError::JobFailed { requests, .. } if requests.get == 7));
        }
    }

    #[test]
    fn a_job_that_was_cancelled_is_not_done() {
        let job = Job {
            state: String::from("cancelled"),
            ..running()
        };
        let error = done(job).expect_err("it was cancelled");
        assert_eq!(error.to_string(), "job 812 was cancelled");
        assert_eq!(error.failure().code().number(), 1);
    }
}
