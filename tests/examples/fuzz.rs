//! All fuzz targets in one program, which `scripts/fuzz.sh` links with libFuzzer.
//!
//! `FUZZ_TARGET` names the parser. Its valid samples are written into the directory `FUZZ_CORPUS` first.
#![no_main]
#![expect(unsafe_code, reason = "libFuzzer calls C functions")]

use std::ffi::{c_char, c_int};
use std::path::PathBuf;
use std::sync::LazyLock;

use tresor_tests::parsers::{Parser, parser};
use tresor_tests::random::Random;

/// Some parsers pick one of dozens of samples. libFuzzer drops the duplicates.
const SAMPLES: usize = 200;

static PARSER: LazyLock<&Parser> = LazyLock::new(|| parser(&std::env::var("FUZZ_TARGET").expect("FUZZ_TARGET is set")));

#[unsafe(export_name = "LLVMFuzzerInitialize")]
extern "C" fn write_samples(_: *mut c_int, _: *mut *mut *mut c_char) -> c_int {
    let corpus = PathBuf::from(std::env::var_os("FUZZ_CORPUS").expect("FUZZ_CORPUS is set"));
    let mut random = Random::seeded(0);
    for number in 0..SAMPLES {
        let sample = (PARSER.sample)(&mut random);
        std::fs::write(corpus.join(format!("sample-{number}")), sample).expect("the corpus is writable");
    }
    0
}

/// A panic cannot leave a C function. It aborts, and libFuzzer saves the input.
#[unsafe(export_name = "LLVMFuzzerTestOneInput")]
unsafe extern "C" fn run(bytes: *const u8, length: usize) -> c_int {
    // SAFETY: libFuzzer passes its own allocation of this length, also for an empty input, and frees it after the call.
    (PARSER.run)(unsafe { std::slice::from_raw_parts(bytes, length) });
    0
}
