//! Suspends the fast path between hosts while a firewall rule has to see every VXLAN packet.

use std::collections::BTreeSet;

use super::fast_path::Path;
use crate::desired::Desired;
use crate::error::Error;
use crate::kernel::Kernel;
use crate::nftables::inspection;
use crate::row::Ns;

impl Kernel {
    /// Reads the host's rules, and suspends or resumes the fast path. It is also suspended if they cannot be read.
    pub fn follow_firewall(&mut self, desired: &Desired) {
        let namespaces = desired.namespaces();
        let paths = namespaces.iter().flat_map(|ns| Path::all_in(desired, ns));
        let paths = paths.filter(|path| *path.sockets == Ns::Host);
        let ports: BTreeSet<u16> = paths.map(|path| path.udp_port).collect();
        let reason = ports.into_iter().find_map(|port| {
            let rule = self.inspecting_rule(port).transpose()?;
            Some(match rule {
                Ok(rule) => format!("this host's firewall has to see each packet to UDP port {port} (nftables rule: {rule})"),
                Err(error) => error.to_string(),
            })
        });
        let Some(fast_path) = self.fast_paths.get_mut(&Ns::Host) else {
            return;
        };
        match (&reason, fast_path.suspension()) {
            (Some(reason), None) => tracing::info!(reason, "suspending the fast path"),
            (None, Some(_)) => tracing::info!("resuming the fast path"),
            _ => {}
        }
        if let Err(error) = fast_path.set_suspension(reason) {
            tracing::warn!(%error, "cannot suspend or resume the fast path");
        }
    }

    fn inspecting_rule(&mut self, port: u16) -> Result<Option<String>, Error> {
        let what = "cannot read this host's firewall rules";
        let socket = self.namespaces.get(&Ns::Host)?.netfilter();
        let socket = socket.map_err(|e| Error::new(what, e))?;
        inspection::find(socket, &self.mark, port).map_err(|nack| Error::new(what, nack.errno))
    }
}
