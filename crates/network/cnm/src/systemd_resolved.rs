//! Has systemd-resolved ask the host's resolver for the names of containers. It forgets that when the link goes.

use std::collections::BTreeSet;
use std::fs::read_link;
use std::io::ErrorKind;
use std::os::unix::net::UnixDatagram;
use std::process::Command;
use std::time::Duration;

use engine_types::{Error, Result};
use subprocess::Call;
use tokio::net::UnixStream;

use crate::resolv_conf::RESOLVER;

const SOCKET: &str = "/run/systemd/resolve/io.systemd.Resolve";

async fn is_running() -> bool {
    // In another namespace, the same index is another link.
    let is_systemds = read_link("/proc/1/ns/net").ok() == read_link("/proc/self/ns/net").ok();
    // The socket's file stays when the service is stopped.
    let is_absent = |kind| matches!(kind, ErrorKind::NotFound | ErrorKind::ConnectionRefused);
    is_systemds
        && !UnixStream::connect(SOCKET)
            .await
            .is_err_and(|error| is_absent(error.kind()))
}

/// Says what to do if the host's programs cannot find the network's names.
pub(crate) async fn warning(network: &str) -> Option<String> {
    (!is_running().await).then(|| {
        format!(
            "this host runs no systemd-resolved, so its programs do not find NAME.{network}{}. \
             Install and start it, or have them ask the name server {RESOLVER}",
            dns::SUFFIX
        )
    })
}

/// `told` has the indices of the links that are done.
pub(crate) async fn route(link: &str, told: &mut BTreeSet<u32>) -> Result<()> {
    let socket = UnixDatagram::unbound().map_err(Error::system)?;
    let index = rustix::net::netdevice::name_to_index(socket, link).map_err(Error::system)?;
    if told.contains(&index) || !is_running().await {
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
