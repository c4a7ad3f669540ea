//! The names of volumes, and of their folders.
//!
//! Only the driver `local` limits the characters. Plugins take shares and options from names, as in `server/share`.

use encodings::percent;
use engine_types::{Error, Result};

/// The limit of a file's name.
const MAX_FOLDER: usize = 255;

/// Returns the name of a volume's folder. For a local volume, that is its own name.
pub fn folder_name(name: &str) -> String {
    let encoded = percent::encode(name);
    match encoded.strip_prefix('.') {
        Some(rest) => format!("%2E{rest}"),
        None => encoded,
    }
}

/// Reverses [`folder_name`]. Returns `None` for a folder that no volume can have.
pub fn volume_name(folder: &str) -> Option<String> {
    percent::decode(folder).filter(|name| folder_name(name) == folder)
}

/// Checks that a volume of some driver can have this name.
pub fn check(name: &str) -> Result<()> {
    if name.is_empty() {
        return Err(Error::invalid("the volume's name is empty"));
    }
    if folder_name(name).len() > MAX_FOLDER {
        return Err(Error::invalid(format!(
            "create {name:.64}…: volume name is too long, the limit is {MAX_FOLDER} characters"
        )));
    }
    Ok(())
}

/// Checks the name of a volume of the driver `local`.
pub fn check_local(name: &str) -> Result<()> {
    check(name)?;
    if name.len() == 1 {
        return Err(Error::invalid(format!(
            "create {name}: volume name is too short, names should be at least two alphanumeric characters"
        )));
    }
    if name.starts_with('/') || crate::names::validate(name).is_err() {
        return Err(Error::invalid(format!(
            "create {name}: {name:?} includes invalid characters for a local volume name, only \
             \"[a-zA-Z0-9][a-zA-Z0-9_.-]\" are allowed. If you intended to pass a host directory, use absolute path"
        )));
    }
    Ok(())
}

#[test]
fn each_name_has_a_folder_of_its_own_below_the_volumes() {
    for (name, folder) in [
        ("shop_db-1.2", "shop_db-1.2"),
        ("gv0/wiki", "gv0%2Fwiki"),
        ("gv0%2Fwiki", "gv0%252Fwiki"),
        ("..", "%2E."),
        ("../x", "%2E.%2Fx"),
        ("/etc", "%2Fetc"),
    ] {
        assert_eq!(folder_name(name), folder);
        assert_eq!(volume_name(folder).as_deref(), Some(name));
    }
    for other in [".hidden", "lost+found", "%61", "%FF"] {
        assert_eq!(volume_name(other), None);
    }
    check(&"/".repeat(85)).unwrap();
    check(&"/".repeat(86)).unwrap_err();
}
