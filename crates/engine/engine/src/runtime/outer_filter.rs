//! Starts processes under a seccomp filter that the daemon itself does not have.

use std::io;

use libc::sock_filter;

/// Calls `start` on a new thread that has the filter, which its processes inherit. After an error, `start` has not been called.
pub(crate) fn under<T: Send>(
    filter: &[sock_filter],
    start: impl FnOnce() -> T + Send,
) -> io::Result<T> {
    let runtime = tokio::runtime::Handle::current();
    let filtered = || {
        let _runtime = runtime.enter();
        load(filter).map(|()| start())
    };
    std::thread::scope(|scope| {
        let thread = std::thread::Builder::new().spawn_scoped(scope, filtered)?;
        thread
            .join()
            .unwrap_or_else(|panic| std::panic::resume_unwind(panic))
    })
}

/// With `CAP_SYS_ADMIN`, this needs no `no_new_privs`, which would disable set-user-id programs in the container.
fn load(filter: &[sock_filter]) -> io::Result<()> {
    let program = libc::sock_fprog {
        len: u16::try_from(filter.len()).map_err(io::Error::other)?,
        filter: filter.as_ptr().cast_mut(),
    };
    // The runtime's own filter decides about the mitigation of speculation.
    let flags = libc::SECCOMP_FILTER_FLAG_SPEC_ALLOW;
    let mode = libc::SECCOMP_SET_MODE_FILTER;
    // SAFETY: The kernel only reads the program and its instructions, which outlive the call.
    let result = unsafe { libc::syscall(libc::SYS_seccomp, mode, flags, &raw const program) };
    if result < 0 {
        return Err(io::Error::last_os_error());
    }
    Ok(())
}
