#![no_main]

libfuzzer_sys::fuzz_target!(|bytes: &[u8]| (tresor_tests::parsers::parser("api_request").run)(bytes));
