//! The program `tresor`. All code is in this crate's library, because a library can start compiling before its dependencies finish.

use std::process::ExitCode;

/// One thread often frees packs and buffers that another thread allocated. The C library's allocator does not release such memory.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

/// `mi_option_purge_delay` in `mimalloc.h`. The bindings have no name for it.
const PURGE_DELAY_MS: libmimalloc_sys::mi_option_t = 15;

fn main() -> ExitCode {
    // By default, free memory stays for a second. The buffers of a job would then add to those of the job before.
    // SAFETY: The call checks the option's number, and no other thread exists yet.
    #[expect(unsafe_code, reason = "the allocator has no safe way to set an option")]
    unsafe {
        libmimalloc_sys::mi_option_set_default(PURGE_DELAY_MS, 10);
    }
    // The Makefile sets this variable.
    tresor_vocabulary::build_info::set_commit(option_env!("TRESOR_COMMIT").unwrap_or_default());
    tresor::run()
}
