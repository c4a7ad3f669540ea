//! Debian's docker-registry on port 5000 of a lab host.

use std::fs;
use std::path::Path;

use anyhow::{Context as _, Result};
use lab::Host;

use crate::process::Running;
use crate::sharing::wait;

/// Serves the images in `dir`, without TLS.
pub fn serve(host: &Host, dir: &Path) -> Result<Running> {
    fs::create_dir_all(dir)?;
    let config = dir.join("config.yml");
    let root = dir.display();
    fs::write(
        &config,
        format!(
            "version: 0.1\nlog: {{level: error, accesslog: {{disabled: true}}}}\n\
             storage: {{filesystem: {{rootdirectory: {root}}}}}\nhttp: {{addr: ':5000'}}\n"
        ),
    )?;
    let registry = Running::start(host.command("docker-registry").arg("serve").arg(&config))
        .context("cannot start docker-registry")?;
    let connect = ["bash", "-c", "exec 3<>/dev/tcp/127.0.0.1/5000"];
    wait(20, "the registry listens", || {
        Ok(host.exec(&connect)?.status == 0)
    })?;
    Ok(registry)
}
