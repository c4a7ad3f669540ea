//! The program itself is in the library, so that the manual can be made from its flags (`examples/manual.rs`).

use std::process::ExitCode;

fn main() -> ExitCode {
    if cfg!(target_feature = "crt-static") {
        wait_for_entropy();
    }
    pontoon::run()
}

/// In a static program, the crate `getrandom` polls `/dev/random`, which takes minutes after a boot
/// without a hardware generator. A read makes the kernel gather entropy at once.
fn wait_for_entropy() {
    if let Ok(mut random) = std::fs::File::open("/dev/random") {
        let _ = std::io::Read::read_exact(&mut random, &mut [0]);
    }
}
