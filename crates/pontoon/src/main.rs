//! The program itself is in the library, so that the manual can be made from its flags (`examples/manual.rs`).

use std::process::ExitCode;

fn main() -> ExitCode {
    if cfg!(target_feature = "crt-static") {
        seed_kernel_rng();
    }
    pontoon::run()
}

/// In a static program, the crate `getrandom` polls `/dev/random`, which takes minutes after a boot
/// without a hardware generator. Reading `/dev/urandom` makes the kernel gather entropy at once.
fn seed_kernel_rng() {
    if let Ok(mut random) = std::fs::File::open("/dev/urandom") {
        let _ = std::io::Read::read_exact(&mut random, &mut [0]);
    }
}
