//! Looks up users in the `passwd` and `group` files of a container.

use engine_types::Result;

use crate::error::Doing;
use crate::files::root::Root;
use crate::spec::user::{self, User};

/// More than any `passwd` or `group` file holds.
const LIMIT: u64 = 10 << 20;

/// Resolves `--user` and `--group-add` in a file tree.
pub(crate) fn resolve_user(root: &Root, text: &str, groups: &[String]) -> Result<User> {
    let passwd = root
        .read("/etc/passwd", LIMIT)
        .map(String::from_utf8_lossy_owned)
        .doing("read the image's passwd file")?;
    let group = root
        .read("/etc/group", LIMIT)
        .map(String::from_utf8_lossy_owned)
        .doing("read the image's group file")?;
    user::resolve(text, &passwd, &group, groups)
}

/// Resolves `COPY --chown`. A user alone also names the group.
pub(crate) fn resolve_owner(root: &Root, text: &str) -> Result<(u32, u32)> {
    let both = if text.contains(':') {
        text.to_owned()
    } else {
        format!("{text}:{text}")
    };
    let user = resolve_user(root, &both, &[])?;
    Ok((user.uid, user.gid))
}
