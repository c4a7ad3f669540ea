//! Prepares a statically linked program. The program itself is in the library.

use std::process::ExitCode;

fn main() -> ExitCode {
    if cfg!(target_feature = "crt-static") {
        seed_kernel_rng();
        #[cfg(target_env = "gnu")]
        use_built_in_lookups();
    }
    pontoon::run()
}

/// In a static program, the crate `getrandom` polls `/dev/random`, which takes minutes after a boot
/// without a hardware generator. `getrandom(2)` makes the kernel gather entropy at once. On Linux
/// 5.10, reading `/dev/urandom` does not.
fn seed_kernel_rng() {
    unsafe extern "C" {
        fn getrandom(buffer: *mut u8, length: usize, flags: u32) -> isize;
    }
    let mut byte = 0;
    // SAFETY: The kernel writes at most this one byte.
    unsafe { getrandom(&raw mut byte, 1, 0) };
}

/// A static glibc would load the modules that `/etc/nsswitch.conf` names, and crash with those of
/// another version.
#[cfg(target_env = "gnu")]
fn use_built_in_lookups() {
    use std::ffi::{c_char, c_int};

    unsafe extern "C" {
        fn __nss_configure_lookup(database: *const c_char, sources: *const c_char) -> c_int;
    }
    for (database, sources) in [(c"hosts", c"files dns"), (c"passwd", c"files")] {
        // SAFETY: Both strings end with NUL and live for ever, and there is no other thread yet.
        unsafe { __nss_configure_lookup(database.as_ptr(), sources.as_ptr()) };
    }
}
