//! Sends messages to people: about failed backups, late items and damage, about their end, and a daily summary.
//!
//! - `decide`: which messages to send now. Pure: it takes the state, earlier messages and the time;
//! - `text`: a message for people and programs;
//! - `secret`: a channel's receiver and its secrets, encrypted;
//! - `send`: sends one message to one receiver, with `mail` for mail;
//! - `task`: what a leader does all the time: it decides, proposes, sends, and proposes the results.
//!
//! A message is in the log before it is sent, and is removed when the receiver has accepted it. If a leader ends in between,
//! the next one sends the message again with the same number. So it arrives at least once, and receivers can recognise it.

pub(crate) mod decide;
pub(crate) mod mail;
pub(crate) mod outages;
pub(crate) mod secret;
pub(crate) mod send;
pub(crate) mod task;
pub(crate) mod text;

#[cfg(test)]
#[expect(clippy::unwrap_used, reason = "a failed unwrap is a failed test")]
mod tests;
