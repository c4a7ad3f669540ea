//! The monitor's program. The engine has a static build of it inside.

fn main() -> std::process::ExitCode {
    monitor::run()
}
