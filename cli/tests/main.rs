//! The real program, called as people and services call it. One test program for all of it: each more would link the whole product once more.
#![expect(clippy::unwrap_used, reason = "a failed unwrap is a failed test")]

mod common;

mod backup_restore;
mod bad_media;
mod buckets;
mod clocks;
mod cluster;
mod costs;
mod doctor;
mod exit_codes;
mod fixtures;
mod formats;
mod guests;
mod in_place;
mod job_log;
// It reads the numbers of system calls.
#[cfg(target_arch = "x86_64")]
mod kills;
mod last_copy;
mod limits;
mod locked;
mod mail;
mod mistakes;
mod node;
mod otlp;
mod own_data;
mod pages;
mod protections;
mod quick_start;
#[doc(hidden)]
mod released;
mod reports;
mod secrets;
mod serve;
mod signals;
mod space;
mod stores;
mod support;
mod upgrades;
mod vaults;
mod verdict;
