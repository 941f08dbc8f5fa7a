//! Allows transparent huge pages for a moment. Our own processes disable them, and children inherit that.

use std::sync::Mutex;

use tresor_worker_host::blocking::lock;

/// Memory that `act` touches first can get huge pages, and so can programs that it starts.
pub(crate) fn with_huge_pages<T>(act: impl FnOnce() -> T) -> T {
    // The setting applies to all threads of the process.
    static ALONE: Mutex<()> = Mutex::new(());
    let _alone = lock(&ALONE);
    let are_off = rustix::thread::transparent_huge_pages_are_disabled().unwrap_or(false);
    // An older kernel just refuses these calls.
    if are_off {
        let _ = rustix::thread::disable_transparent_huge_pages(false);
    }
    let result = act();
    if are_off {
        let _ = rustix::thread::disable_transparent_huge_pages(true);
    }
    result
}
