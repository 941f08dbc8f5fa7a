//! Caches replies by idempotency key, so that a retried request is applied only once.
//!
//! Only successful changes are cached. A refused request changed nothing, so its retry is checked again and may succeed.
//! Thus no refusal outlives its cause, and refusals do not evict replies that matter.
//!
//! A key is scoped to one command kind. Some requests need two commands, such as creating an item and backing it up, and each is applied once.

use tresor_coordinator_base::reply::Reply;

use super::command::Command;
use super::entry::IdempotencyKey;
use super::rows::CachedReply;
use super::{ANSWERS_MAX, ANSWERS_MS, State, Subject};

impl State {
    /// The cached reply, if this command was already applied under `key`.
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
        let answer = CachedReply {
            key,
            kind,
            at,
            reply,
            about,
        };
        self.answers.insert(number, answer);
        self.views.answers.insert((key, kind), number);
        // Evict at most two replies per insert: the work per entry is bounded, and the table still shrinks to its bound.
        for _ in 0..2 {
            let is_over = |answer: &CachedReply| self.answers.len() > ANSWERS_MAX || at.since(answer.at) >= ANSWERS_MS;
            if let Some((&oldest, _)) = self.answers.first().filter(|(_, answer)| is_over(answer))
                && let Some(answer) = self.answers.remove(&oldest)
            {
                self.views.answers.remove(&(answer.key, answer.kind));
            }
        }
    }
}
