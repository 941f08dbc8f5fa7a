//! Remembers answers, so that a repeated change happens only once.
//!
//! Only successful changes are remembered. A refused one left nothing to protect. If it is sent again, it is checked again,
//! and may be possible by then. So no refusal outlives its reason, and refusals do not push out answers that matter.
//!
//! A key counts for one kind of change. Some requests need two changes, such as making an item and backing it up, and each happens once.

use super::command::Command;
use super::entry::IdempotencyKey;
use super::reply::Reply;
use super::rows::Answered;
use super::{ANSWERS_MAX, ANSWERS_MS, State, Subject};

impl State {
    /// The answer to the same change, if it was made already.
    pub(super) fn remembered(&self, key: IdempotencyKey, command: &Command) -> Option<Reply> {
        let number = self.views.answers.get(&(key, command.kind()))?;
        self.answers.get(number).map(|answer| answer.reply.clone())
    }

    pub(super) fn remember_answer(&mut self, key: IdempotencyKey, command: &Command, reply: Reply) {
        let number = self.clock.answers_next;
        self.clock.answers_next += 1;
        let at = self.clock.now;
        let kind = command.kind();
        let about = Subject::of(command, &reply);
        let answer = Answered {
            key,
            kind,
            at,
            reply,
            about,
        };
        self.answers.insert(number, answer);
        self.views.answers.insert((key, kind), number);
        // At most two go for each new one, so each entry needs limited work, and the table shrinks to its bound.
        for _ in 0..2 {
            let is_over = |answer: &Answered| self.answers.len() > ANSWERS_MAX || at.since(answer.at) >= ANSWERS_MS;
            if let Some((&oldest, _)) = self.answers.first().filter(|(_, answer)| is_over(answer))
                && let Some(answer) = self.answers.remove(&oldest)
            {
                self.views.answers.remove(&(answer.key, answer.kind));
            }
        }
    }
}
