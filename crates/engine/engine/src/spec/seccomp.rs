//! Chooses a container's system call filter: the built-in one, a profile, or none.

use engine_types::Result;
use engine_types::container::HostConfig;
use serde_json::Value;

use super::allowed_calls;
use super::profile::{self, Machine};

/// The container's filter; `None` for no filter. `default` is the profile of containers that choose none: `builtin`,
/// `unconfined`, or JSON.
pub(crate) fn filter(
    host: &HostConfig,
    capabilities: &[String],
    default: &str,
) -> Result<Option<Value>> {
    let kernel = rustix::system::uname();
    let machine = Machine {
        architecture: std::env::consts::ARCH,
        kernel: &kernel.release().to_string_lossy(),
        capabilities,
    };
    match profile_of(host, default) {
        "unconfined" => Ok(None),
        "builtin" if host.runtime == "crun" => Ok(Some(allowed_calls::filter_for_crun(&machine))),
        "builtin" => Ok(Some(allowed_calls::filter(&machine))),
        json => profile::translate(json, &machine),
    }
}

/// Whether containers get a filter from this default profile. Fails if it is invalid.
pub fn has_seccomp_filter(default: &str) -> Result<bool> {
    Ok(filter(&HostConfig::default(), &[], default)?.is_some())
}

/// Whether the container has a user's profile. These are written for runc, which answers new calls with `ENOSYS` by itself.
pub(crate) fn is_custom(host: &HostConfig, default: &str) -> bool {
    !matches!(profile_of(host, default), "builtin" | "unconfined")
}

fn profile_of<'a>(host: &'a HostConfig, default: &'a str) -> &'a str {
    let mut own = host.security_opt.iter().flatten().filter_map(|option| {
        let (name, value) = option.split_once(['=', ':'])?;
        (name == "seccomp").then_some(value)
    });
    // A privileged container has no filter unless it asks for one.
    let default = if host.privileged {
        "unconfined"
    } else {
        default
    };
    own.next_back().unwrap_or(default)
}
