//! Questions for managers, on their way to the worker that has the provider. Only the leader's memory has them.

use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use tokio::sync::Notify;
use tokio::time::{Instant, timeout_at};
use tresor_proto::v1;
use tresor_vocabulary::ids::{Epoch, ItemId, JobId, random_bytes};

/// Nobody waits longer for an answer.
const KEPT: Duration = Duration::from_secs(150);
/// Anybody may try to sign in, and the backups must still get their answers.
const SIGN_INS_MAX: usize = 8;

/// Who waits for an answer. A repeated call finds its question by this.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Asker {
    Attempt(JobId, Epoch, ItemId, v1::ManagerStep),
    SignIn([u8; 16]),
}

struct OpenQuestion {
    asker: Asker,
    provider: String,
    id: u64,
    since: Instant,
    /// `None` once a worker has taken it.
    question: Option<v1::ManagerQuestion>,
    answer: Option<v1::ManagerAnswer>,
}

#[derive(Default)]
pub(crate) struct ManagerQuestions {
    /// The oldest first.
    open: Mutex<Vec<OpenQuestion>>,
    changed: Notify,
}

impl ManagerQuestions {
    fn open(&self) -> MutexGuard<'_, Vec<OpenQuestion>> {
        let mut open = self.open.lock().unwrap_or_else(PoisonError::into_inner);
        open.retain(|question| question.since.elapsed() < KEPT);
        open
    }

    async fn wait<T>(&self, limit: Duration, mut find: impl FnMut(&mut Vec<OpenQuestion>) -> Option<T>) -> Option<T> {
        let until = Instant::now() + limit;
        loop {
            // This registers before the look, so no change escapes both.
            let changed = self.changed.notified();
            let found = find(&mut self.open());
            if found.is_some() {
                return found;
            }
            timeout_at(until, changed).await.ok()?;
        }
    }

    /// Queues a question unless its asker has one, and waits for the answer.
    pub(crate) async fn ask(
        &self,
        asker: Asker,
        (provider, question): (&str, v1::ManagerQuestion),
        limit: Duration,
    ) -> Option<v1::ManagerAnswer> {
        {
            let mut open = self.open();
            let is_sign_in = |asker: Asker| matches!(asker, Asker::SignIn(_));
            if is_sign_in(asker) && open.iter().filter(|other| is_sign_in(other.asker)).count() >= SIGN_INS_MAX {
                return None;
            }
            if open.iter().all(|other| other.asker != asker) {
                // The answer to another leader's question must not fit.
                let id = u64::from_le_bytes(random_bytes());
                open.push(OpenQuestion {
                    asker,
                    provider: provider.to_owned(),
                    id,
                    since: Instant::now(),
                    question: Some(v1::ManagerQuestion { id, ..question }),
                    answer: None,
                });
                self.changed.notify_waiters();
            }
        }
        let take_answer = |open: &mut Vec<OpenQuestion>| {
            let at = open
                .iter()
                .position(|open| open.asker == asker && open.answer.is_some())?;
            open.remove(at).answer
        };
        self.wait(limit, take_answer).await
    }

    /// Asks a question that nobody repeats. It ends with this call, also if the caller disconnects.
    pub(crate) async fn ask_for_sign_in(
        &self,
        question: (&str, v1::ManagerQuestion),
        limit: Duration,
    ) -> Option<v1::ManagerAnswer> {
        struct Withdrawal<'a>(&'a ManagerQuestions, Asker);
        impl Drop for Withdrawal<'_> {
            fn drop(&mut self) {
                self.0.open().retain(|open| open.asker != self.1);
            }
        }
        let asking = Withdrawal(self, Asker::SignIn(random_bytes()));
        self.ask(asking.1, question, limit).await
    }

    /// The oldest question for a provider that no worker has taken.
    pub(crate) async fn next(&self, provider: &str, limit: Duration) -> Option<v1::ManagerQuestion> {
        let take = |open: &mut Vec<OpenQuestion>| {
            let mut own = open.iter_mut().filter(|open| open.provider == provider);
            own.find_map(|open| open.question.take())
        };
        self.wait(limit, take).await
    }

    pub(crate) fn answer(&self, provider: &str, answer: v1::ManagerAnswer) {
        let mut open = self.open();
        if let Some(open) = open
            .iter_mut()
            .find(|open| open.id == answer.id && open.provider == provider)
        {
            open.answer = Some(answer);
            self.changed.notify_waiters();
        }
    }
}
