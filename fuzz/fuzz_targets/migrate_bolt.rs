#![no_main]

#[path = "../targets/migrate.rs"]
mod targets;

libfuzzer_sys::fuzz_target!(|data: &[u8]| targets::bolt(data));
