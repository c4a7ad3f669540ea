//! The host's name, which DHCP or cloud-init may change after the daemon has started.

/// Returns the name that the host has now.
pub fn host_name() -> String {
    rustix::system::uname()
        .nodename()
        .to_string_lossy()
        .into_owned()
}
