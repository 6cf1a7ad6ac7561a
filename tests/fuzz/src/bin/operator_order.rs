#![no_main]

libfuzzer_sys::fuzz_target!(|bytes: &[u8]| mesh30k_fuzz::orders::operator_order(bytes));
