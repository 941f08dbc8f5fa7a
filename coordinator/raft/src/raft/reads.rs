//! Linearizable reads, by Raft's `ReadIndex` protocol.
//!
//! A read waits for two things. This member must have applied everything that was committed when the read was requested.
//! A quorum must also have confirmed the leader since then. raft-rs silently drops requests if there is no leader,
//! or if the leader has committed nothing yet. So each request is resent with the same context until it is answered
//! or no read waits for it. That is safe, because every answer is newer than the read.

use std::collections::BTreeMap;

use tresor_vocabulary::ids::MemberId;

use super::bounds::READS_MAX;
use super::{ReadLost, Ticket};

#[derive(Debug)]
struct ReadIndexRequest {
    /// The waiting reads, each with its deadline in ticks.
    tickets: Vec<(Ticket, u64)>,
    asked_at: u64,
    /// The read index, once it is known.
    index: Option<u64>,
}

#[derive(Debug)]
pub(super) struct Reads {
    me: MemberId,
    life: u64,
    /// Reads not yet sent. They will share one request.
    fresh: Vec<(Ticket, u64)>,
    questions: BTreeMap<u64, ReadIndexRequest>,
    last: u64,
    waiting: usize,
}

pub(super) type Outcome = (Ticket, Result<u64, ReadLost>);

impl Reads {
    pub(super) fn new(me: MemberId, life: u64) -> Self {
        Self {
            me,
            life,
            fresh: Vec::new(),
            questions: BTreeMap::new(),
            last: 0,
            waiting: 0,
        }
    }

    pub(super) fn has_room(&self) -> bool {
        self.waiting < READS_MAX
    }

    /// Registers a read that times out at the tick `until`.
    pub(super) fn add(&mut self, ticket: Ticket, until: u64) {
        self.waiting += 1;
        self.fresh.push((ticket, until));
    }

    pub(super) fn len(&self) -> usize {
        self.waiting
    }

    /// Returns the context of one request for all new reads, if there are any.
    pub(super) fn ask(&mut self, now: u64) -> Option<Vec<u8>> {
        if self.fresh.is_empty() {
            return None;
        }
        self.last += 1;
        let question = ReadIndexRequest {
            tickets: std::mem::take(&mut self.fresh),
            asked_at: now,
            index: None,
        };
        self.questions.insert(self.last, question);
        Some(self.name(self.last))
    }

    /// Returns the contexts of requests to resend, because they went unanswered for `ticks`.
    pub(super) fn ask_again(&mut self, now: u64, ticks: u64) -> Vec<Vec<u8>> {
        let mut again = Vec::new();
        for (number, question) in &mut self.questions {
            if question.index.is_none() && question.asked_at + ticks <= now {
                question.asked_at = now;
                again.push(*number);
            }
        }
        again.into_iter().map(|number| self.name(number)).collect()
    }

    /// Records a read index. Answers to unknown requests, to another incarnation's requests, and duplicates are ignored.
    pub(super) fn answer(&mut self, name: &[u8], index: u64) {
        let Some((mine, number)) = name.split_last_chunk() else {
            return;
        };
        let number = u64::from_be_bytes(*number);
        if *mine != self.name(number)[..16] {
            return;
        }
        if let Some(question) = self.questions.get_mut(&number) {
            question.index.get_or_insert(index);
        }
    }

    /// Takes the reads whose read index is at most `applied`.
    pub(super) fn take_ready(&mut self, applied: u64) -> Vec<Outcome> {
        let is_ready = |question: &mut ReadIndexRequest| question.index.is_some_and(|index| index <= applied);
        let ready = self.questions.extract_if(.., |_, question| is_ready(question));
        let ready: Vec<Outcome> = ready
            .flat_map(|(_, question)| question.tickets)
            .map(|(ticket, _)| (ticket, Ok(applied)))
            .collect();
        self.waiting -= ready.len();
        ready
    }

    pub(super) fn take_late(&mut self, now: u64) -> Vec<Outcome> {
        let mut late = Vec::new();
        let mut keep_waiting = |tickets: &mut Vec<(Ticket, u64)>| {
            tickets.retain(|(ticket, until)| {
                let is_late = *until <= now;
                if is_late {
                    late.push((*ticket, Err(ReadLost::Late)));
                }
                !is_late
            });
            !tickets.is_empty()
        };
        keep_waiting(&mut self.fresh);
        self.questions.retain(|_, question| keep_waiting(&mut question.tickets));
        self.waiting -= late.len();
        late
    }

    /// A request's context: member, incarnation and number, big-endian.
    fn name(&self, number: u64) -> Vec<u8> {
        [self.me.0, self.life, number].map(u64::to_be_bytes).concat()
    }
}

#[cfg(test)]
#[expect(clippy::unwrap_used, reason = "a failed unwrap is a failed test")]
mod tests {
    use super::*;

    #[test]
    fn reads_of_one_moment_are_one_question_that_is_repeated() {
        let mut reads = Reads::new(MemberId(1), 9);
        assert_eq!(reads.ask(0), None);
        reads.add(Ticket(1), 10);
        reads.add(Ticket(2), 5);
        let name = reads.ask(0).unwrap();
        assert_eq!(reads.ask(0), None);
        assert_eq!(reads.ask_again(1, 2), Vec::<Vec<u8>>::new());
        assert_eq!(reads.ask_again(2, 2), std::slice::from_ref(&name));
        assert_eq!(reads.ask_again(3, 2), Vec::<Vec<u8>>::new());
        assert_eq!(reads.take_late(5), [(Ticket(2), Err(ReadLost::Late))]);
        // Answers of an earlier life, of another member, and to other questions.
        for (me, life) in [(1, 8), (2, 9)] {
            let mut other = Reads::new(MemberId(me), life);
            other.add(Ticket(1), 10);
            reads.answer(&other.ask(0).unwrap(), 7);
        }
        reads.answer(&[&name[..23], &[9]].concat(), 7);
        reads.answer(b"short", 7);
        assert_eq!(reads.take_ready(7), []);
        // The first answer counts.
        reads.answer(&name, 7);
        reads.answer(&name, 9);
        assert_eq!(reads.take_ready(6), []);
        assert_eq!(reads.ask_again(100, 2), Vec::<Vec<u8>>::new());
        assert_eq!(reads.take_ready(8), [(Ticket(1), Ok(8))]);
        assert_eq!(reads.len(), 0);
    }

    #[test]
    fn a_question_that_nobody_waits_for_is_not_asked_again() {
        let mut reads = Reads::new(MemberId(1), 9);
        reads.add(Ticket(1), 3);
        reads.ask(0);
        reads.add(Ticket(2), 3);
        assert_eq!(reads.take_late(2), []);
        assert_eq!(reads.take_late(3).len(), 2);
        assert_eq!(reads.ask_again(100, 2), Vec::<Vec<u8>>::new());
        assert_eq!(reads.ask(100), None);
        assert_eq!(reads.len(), 0);
    }
}
