//! Hides the names of other tenants' hosts from a limited caller. Any worker may run a vault's jobs, so these name them. Pure.

use std::any::Any;
use std::collections::BTreeSet;

use tresor_proto::v1;

const HIDDEN: &str = "(other)";

/// The names of the workers that have no item of the caller, and of their hosts.
#[derive(Debug, Default)]
pub struct ForeignHosts(pub(crate) BTreeSet<String>);

impl ForeignHosts {
    #[doc(hidden)]
    pub fn named(names: BTreeSet<String>) -> Self {
        Self(names)
    }

    pub fn hide(&self, text: &mut String) {
        let is_gap = |letter: char| !letter.is_alphanumeric() && !"-_.".contains(letter);
        let hidden = |piece: &str| match piece.trim_end_matches(is_gap).trim_end_matches('.') {
            name if self.0.contains(name) => piece.replacen(name, HIDDEN, 1),
            _ => piece.to_owned(),
        };
        *text = text.split_inclusive(is_gap).map(hidden).collect();
    }
}

/// The texts of a response that may name any worker.
pub fn texts(response: &mut dyn Any) -> Vec<&mut String> {
    macro_rules! of {
        ($($kind:ident $message:ident => $texts:expr,)*) => {$(
            if response.is::<v1::$kind>() {
                return response.downcast_mut().into_iter().flat_map(|$message: &mut v1::$kind| $texts).collect();
            }
        )*};
    }
    of! {
        Job job => of_job(job),
        ListJobsResponse list => list.jobs.iter_mut().flat_map(of_job),
        StatusReport report => report.running.iter_mut().flat_map(of_job),
        FilesOpened opened => opened.job.iter_mut().flat_map(of_job).chain([&mut opened.worker]),
        JobLog log => log.attempts.iter_mut().flat_map(of_log),
        ExplainResponse explained => explained.because.iter_mut().chain([&mut explained.what]),
    }
    Vec::new()
}

fn of_attempt(attempt: &mut v1::Attempt) -> [&mut String; 3] {
    [&mut attempt.worker, &mut attempt.failure, &mut attempt.hint]
}

fn of_job(job: &mut v1::Job) -> impl Iterator<Item = &mut String> {
    let attempts = job.attempts.iter_mut().flat_map(of_attempt);
    attempts.chain([&mut job.worker, &mut job.target, &mut job.why])
}

fn of_log(of: &mut v1::JobAttemptLog) -> impl Iterator<Item = &mut String> {
    let lines = of.log.iter_mut().flat_map(|log| {
        let lines = log.first.iter_mut().chain(&mut log.last);
        lines.map(|line| &mut line.text).chain(&mut log.summary)
    });
    lines
        .chain(of.attempt.iter_mut().flat_map(of_attempt))
        .chain([&mut of.why_none])
}

#[cfg(test)]
mod tests {
    #[test]
    fn only_whole_names_are_hidden() {
        let mut text = String::from("kvm-1, kvm-10 and kvm-1:/vm wait for kvm-1.");
        super::ForeignHosts(["kvm-1".into()].into()).hide(&mut text);
        assert_eq!(text, "(other), kvm-10 and (other):/vm wait for (other).");
    }
}
