//! The program `tresor`. All code is in this crate's library, because a library can start compiling before its dependencies finish.

use std::process::ExitCode;

/// One thread often frees packs and buffers that another thread allocated. The C library's allocator does not release such memory.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

fn main() -> ExitCode {
    // The Makefile sets this variable.
    tresor_vocabulary::build_info::set_commit(option_env!("TRESOR_COMMIT").unwrap_or_default());
    tresor::run()
}
