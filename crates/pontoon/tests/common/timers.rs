//! Shortens timers of the daemons and agents that a test starts.

/// Has each path's MTU measured every 2 s instead of every 15 s. Call it before the lab is made.
pub fn measure_paths_often() {
    // SAFETY: each test has a process of its own, whose other threads only wait so far.
    unsafe { std::env::set_var("PONTOON_PATH_MTU_SECONDS", "2") };
}
