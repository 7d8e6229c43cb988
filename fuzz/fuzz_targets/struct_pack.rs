//! Fuzzes `struct` packing and unpacking: see [`slotward_fuzz::check_library`].
#![no_main]

libfuzzer_sys::fuzz_target!(|bytes: &[u8]| slotward_fuzz::check_library("struct", bytes));
