//! Sends notifications about failed backups, late items, damage and recovery, and a daily digest.
//!
//! - `decide`: which messages to send now. Pure: it takes the state, earlier messages and the time;
//! - `text`: formats a message for people and programs;
//! - `secret`: a channel's receiver and its secrets, encrypted;
//! - `send`: sends one message to one receiver, with `mail` for mail;
//! - `task`: the leader's loop, which decides, proposes, sends, and proposes the results.
//!
//! A message is in the log before it is sent, and is removed when the receiver has accepted it. If a leader ends in between,
//! the next one sends the message again with the same number. So it arrives at least once, and receivers can recognise it.
#![allow(missing_docs, reason = "inner crate")]

mod audience;
pub mod decide;
pub mod mail;
pub(crate) mod outages;
#[doc(hidden)]
pub mod permission;
pub mod secret;
pub mod send;
pub mod task;
pub mod text;

#[cfg(test)]
#[expect(clippy::unwrap_used, reason = "a failed unwrap is a failed test")]
mod tests;
