//! The simulated clocks and randomness.
//!
//! This program defines the C library's `clock_gettime` and `getrandom`. So the simulation also reaches rustls, hyper, tokio's `select!` and
//! the order of hash maps, and the product needs no port for them. Only the story's thread is affected. RocksDB's threads keep the real clock.
#![expect(unsafe_code, reason = "the functions of the C library take raw pointers")]

use std::cell::{Cell, RefCell};

use jiff::Timestamp;
use nix::libc;
use tresor_vocabulary::splitmix;

/// Each story begins at 2020-01-01T00:00Z. Files have later dates, so no backup trusts a disk's real change time.
const BEGIN_MS: i64 = 1_577_836_800_000;
/// The monotonic clock at the beginning. Code may subtract durations from an instant.
const UPTIME_MS: i64 = 86_400_000;

thread_local! {
    /// The generator's state. `None` on all threads but the story's.
    static RANDOM: Cell<Option<u64>> = const { Cell::new(None) };
    static NOW_MS: Cell<u64> = const { Cell::new(0) };
    static RUNNING_HOST: RefCell<String> = const { RefCell::new(String::new()) };
    /// How far the running host's wall clock is ahead.
    static SKEW_MS: Cell<i64> = const { Cell::new(0) };
}

/// Makes this thread the story's. Call it before the thread uses a hash map.
pub(crate) fn begin(seed: u64) {
    RANDOM.set(Some(seed));
}

/// Milliseconds since the story began.
pub(crate) fn now_ms() -> u64 {
    NOW_MS.get()
}

/// The true time.
pub(crate) fn wall() -> Timestamp {
    Timestamp::from_millisecond(BEGIN_MS + now_ms() as i64).expect("a story takes months")
}

pub(super) fn set_now(ms: u64) {
    NOW_MS.set(ms);
}

/// The host whose tasks run.
pub(crate) fn running_host() -> String {
    RUNNING_HOST.with_borrow(String::clone)
}

pub(super) fn set_running_host(name: &str, skew_ms: i64) {
    RUNNING_HOST.with_borrow_mut(|running| name.clone_into(running));
    SKEW_MS.set(skew_ms);
}

#[unsafe(no_mangle)]
unsafe extern "C" fn clock_gettime(clock: libc::clockid_t, time: *mut libc::timespec) -> libc::c_int {
    let offset_ms = match clock {
        libc::CLOCK_REALTIME => Some(BEGIN_MS + SKEW_MS.get()),
        libc::CLOCK_MONOTONIC => Some(UPTIME_MS),
        _ => None,
    };
    let Some(offset_ms) = offset_ms.filter(|_| RANDOM.get().is_some()) else {
        // SAFETY: the kernel checks the arguments.
        return unsafe { libc::syscall(libc::SYS_clock_gettime, clock, time) } as libc::c_int;
    };
    let ms = offset_ms + now_ms() as i64;
    let simulated = libc::timespec {
        tv_sec: ms / 1000,
        tv_nsec: ms % 1000 * 1_000_000,
    };
    // SAFETY: the caller passes a valid pointer, as clock_gettime(2) demands.
    unsafe { time.write(simulated) };
    0
}

#[unsafe(no_mangle)]
unsafe extern "C" fn getrandom(buffer: *mut libc::c_void, length: libc::size_t, flags: libc::c_uint) -> libc::ssize_t {
    let Some(mut state) = RANDOM.get() else {
        // SAFETY: the kernel checks the arguments.
        return unsafe { libc::syscall(libc::SYS_getrandom, buffer, length, flags) } as libc::ssize_t;
    };
    for offset in 0..length {
        // SAFETY: the caller passes `length` writable bytes, as getrandom(2) demands.
        unsafe { buffer.cast::<u8>().add(offset).write(splitmix::next(&mut state) as u8) };
    }
    RANDOM.set(Some(state));
    length as libc::ssize_t
}

/// A simulated crash keeps all writes, so a sync would only cost real time.
#[unsafe(no_mangle)]
extern "C" fn fsync(_: libc::c_int) -> libc::c_int {
    0
}

#[unsafe(no_mangle)]
extern "C" fn fdatasync(_: libc::c_int) -> libc::c_int {
    0
}
