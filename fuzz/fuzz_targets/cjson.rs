//! Fuzzes `cjson` encoding and decoding: see [`slotward_fuzz::check_library`].
#![no_main]

libfuzzer_sys::fuzz_target!(|bytes: &[u8]| slotward_fuzz::check_library("cjson", bytes));
