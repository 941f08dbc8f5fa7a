//! The record of a run. The story is for people. The trace also has each request and delivery, and its hash shows that a seed repeats.

use std::cell::{Cell, RefCell};
use std::fmt::Arguments;
use std::io::Write as _;

use crate::world::system::{now_ms, wall};

thread_local! {
    static HASH: RefCell<blake3::Hasher> = RefCell::default();
    static PRINTS_EVENTS: Cell<bool> = const { Cell::new(false) };
}

pub(crate) fn print_events() {
    PRINTS_EVENTS.set(true);
}

pub(crate) fn event(what: Arguments<'_>) {
    let line = format!("# {} {what}\n", now_ms());
    HASH.with_borrow_mut(|hash| hash.write_all(line.as_bytes()).unwrap());
    if PRINTS_EVENTS.get() {
        print!("{line}");
    }
}

/// Prints what the operator types.
pub(crate) fn command(arguments: &str) {
    event(format_args!("{arguments}"));
    println!("tresor {arguments}");
}

/// Prints what happens beside the commands, as a comment of the shell.
pub(crate) fn remark(what: &str) {
    event(format_args!("{what}"));
    println!("# {}  {what}", wall().strftime("%m-%d %H:%M:%S"));
}

/// Prints an answer of the cluster. It may name a temporary directory, so the hash leaves it out.
pub(crate) fn answer(what: &str) {
    println!("#     {}", what.replace('\n', " "));
}

pub(crate) fn hash() -> String {
    HASH.with_borrow(|hash| hash.finalize().to_hex()[..16].to_owned())
}
