//! Has systemd-resolved ask the host's resolver for the names of containers. It forgets that when the link goes.

use std::collections::BTreeSet;
use std::fs::read_link;
use std::os::unix::net::UnixDatagram;
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use engine_types::{Error, Result};
use subprocess::Call;

use crate::resolv_conf::RESOLVER;

const SOCKET: &str = "/run/systemd/resolve/io.systemd.Resolve";

/// `told` has the indices of the links that are done.
pub(crate) async fn route(link: &str, told: &mut BTreeSet<u32>) -> Result<()> {
    // In another namespace, the same index is another link.
    let is_systemds = read_link("/proc/1/ns/net").ok() == read_link("/proc/self/ns/net").ok();
    if !is_systemds || !Path::new(SOCKET).exists() {
        return Ok(());
    }
    let socket = UnixDatagram::unbound().map_err(Error::system)?;
    let index = rustix::net::netdevice::name_to_index(socket, link).map_err(Error::system)?;
    if told.contains(&index) {
        return Ok(());
    }
    let domain = dns::SUFFIX.replacen('.', "~", 1);
    let server = RESOLVER.to_string();
    // The server comes last, so that it never gets other names. Containers could answer LLMNR and mDNS.
    for (setting, value) in [
        ("llmnr", "no"),
        ("mdns", "no"),
        ("dnssec", "no"),
        ("dnsovertls", "no"),
        ("domain", &domain),
        ("dns", &server),
    ] {
        let mut command = Command::new("resolvectl");
        command.args([setting, link, value]);
        let output = Call::new(command, Duration::from_secs(10))
            .output()
            .await
            .map_err(Error::system)?;
        if !output.status.success() {
            return Err(Error::system(format!(
                "resolvectl {setting}: {}",
                String::from_utf8_lossy(&output.stderr).trim()
            )));
        }
    }
    told.insert(index);
    Ok(())
}
