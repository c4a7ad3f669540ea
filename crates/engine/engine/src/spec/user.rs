//! Resolves `--user` with the image's `passwd` and `group` files.

use std::collections::BTreeSet;

use engine_types::{Error, Result};
use serde_json::{Value, json};

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct User {
    pub uid: u32,
    pub gid: u32,
    pub groups: Vec<u32>,
    /// From `passwd`; empty if the user is not in it.
    pub home: String,
}

impl User {
    pub fn spec(&self) -> Value {
        let mut user = json!({"uid": self.uid, "gid": self.gid});
        if !self.groups.is_empty() {
            user["additionalGids"] = json!(self.groups);
        }
        user
    }
}

/// Resolves `user`, `uid`, `user:group` and so on. `passwd` and `group` are the texts of the two files, `more` the groups of
/// `--group-add`.
pub(crate) fn resolve(text: &str, passwd: &str, group: &str, more: &[String]) -> Result<User> {
    let (user, wanted_group) = match text.split_once(':') {
        Some((user, group)) => (user, Some(group).filter(|group| !group.is_empty())),
        None => (text, None),
    };
    let user = if user.is_empty() { "0" } else { user };
    let number = numeric_id(user)?;
    let entry = rows(passwd, 4).find(|row| match number {
        Some(uid) => row[2].parse() == Ok(uid),
        None => row[0] == user,
    });
    let mut resolved = User::default();
    let mut name = None;
    match (&entry, number) {
        (Some(row), _) => {
            let bad = || Error::invalid(format!("the image's passwd has a bad entry for {user}"));
            resolved.uid = row[2].parse().map_err(|_| bad())?;
            resolved.gid = row[3].parse().map_err(|_| bad())?;
            row[5].clone_into(&mut resolved.home);
            name = Some(row[0]);
        }
        (None, Some(uid)) => resolved.uid = uid,
        (None, None) => {
            return Err(Error::invalid(format!(
                "unable to find user {user}: no matching entries in passwd file"
            )));
        }
    }
    match wanted_group {
        Some(wanted) => resolved.gid = find_group(wanted, group)?,
        // The user's supplementary groups apply only if no group was given.
        None => {
            if let Some(name) = name {
                resolved.groups = rows(group, 3)
                    .filter(|row| row[3].split(',').any(|member| member == name))
                    .filter_map(|row| row[2].parse().ok())
                    .collect();
            }
        }
    }
    // The primary group is among the groups, as after a login. Otherwise a process could leave it, and get at files that deny
    // access to that group.
    if !resolved.groups.contains(&resolved.gid) {
        resolved.groups.insert(0, resolved.gid);
    }
    for group_name in more {
        let gid = find_group(group_name, group)?;
        if !resolved.groups.contains(&gid) {
            resolved.groups.push(gid);
        }
    }
    // Older versions of runc look these ids up again, as names. The image must not choose another group that way.
    let misleading = rows(group, 3).filter(|row| row[0] != row[2]);
    let misleading: BTreeSet<u32> = misleading.flat_map(|row| row[0].parse()).collect();
    resolved.groups.retain(|gid| !misleading.contains(gid));
    Ok(resolved)
}

/// Returns `None` for a name. A number is never a name: an image could give that name to root.
fn numeric_id(text: &str) -> Result<Option<u32>> {
    let digits = text.trim_prefix(['+', '-']);
    if digits.is_empty() || !digits.bytes().all(|byte| byte.is_ascii_digit()) {
        return Ok(None);
    }
    match text.parse() {
        // To the kernel, the highest number means "leave the id as it is".
        Ok(id) if id < u32::MAX => Ok(Some(id)),
        _ => Err(Error::invalid(format!(
            "invalid id {text}: uids and gids must be in range 0-{}",
            u32::MAX - 1
        ))),
    }
}

fn find_group(wanted: &str, group: &str) -> Result<u32> {
    if let Some(gid) = numeric_id(wanted)? {
        return Ok(gid);
    }
    rows(group, 3)
        .find(|row| row[0] == wanted)
        .and_then(|row| row[2].parse().ok())
        .ok_or_else(|| {
            Error::invalid(format!(
                "unable to find group {wanted}: no matching entries in group file"
            ))
        })
}

/// Splits lines into the seven columns of `passwd`. An entry has the `needed` ones, and may lack the others.
fn rows(text: &str, needed: usize) -> impl Iterator<Item = Vec<&str>> {
    text.lines().filter_map(move |line| {
        let mut row: Vec<&str> = line.trim().split(':').take(7).collect();
        let is_entry = row.len() >= needed;
        row.resize(7, "");
        is_entry.then_some(row)
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn users_and_groups() {
        let passwd = "root:x:0:0:root:/root:/bin/sh\nwww:x:33:34:w:/www:/bin/false\n";
        let group = "root:x:0:root\nwheel:x:10:root,www\nstaff:x:50:\n";
        let check = |text: &str, expected: Option<(u32, u32, &[u32])>| {
            let got = resolve(text, passwd, group, &[]).ok();
            let got = got.as_ref().map(|u| (u.uid, u.gid, u.groups.as_slice()));
            assert_eq!(got, expected, "{text:?}");
        };
        check("", Some((0, 0, &[0, 10])));
        check("www", Some((33, 34, &[34, 10])));
        check("33", Some((33, 34, &[34, 10])));
        check("www:staff", Some((33, 50, &[50])));
        check("1000", Some((1000, 0, &[0])));
        check("1000:2000", Some((1000, 2000, &[2000])));
        check("nobody", None);
        check("www:nogroup", None);
        let more = resolve("www", passwd, group, &["staff".into(), "7".into()]).unwrap();
        assert_eq!(more.groups, [34, 10, 50, 7]);
    }

    #[test]
    fn a_number_is_never_a_name() {
        let with_root_as = |name: &str| {
            let passwd = format!("{name}:x:0:0::/:/bin/sh");
            let group = format!("{name}:x:0:");
            resolve(&format!("{name}:{name}"), &passwd, &group, &[name.into()])
        };
        let user = with_root_as("1000").unwrap();
        assert_eq!((user.uid, user.gid, user.groups), (1000, 1000, vec![]));
        for number in ["4294967295", "4294967296", "99999999999999999999999", "-1"] {
            assert!(with_root_as(number).is_err(), "{number}");
        }
    }
}
