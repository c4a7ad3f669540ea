//! Binds of folders in Docker's data root, which stacks name whatever the engine's own root is.

use std::path::{Path, PathBuf};

use engine_types::{Error, Result};

use crate::files::directory::ids_in;

const DOCKER: &str = "/var/lib/docker";

/// The path to mount for `source`. As long as Docker has files there, those are meant.
pub(super) fn redirect(source: &str, data_root: &Path) -> Result<String> {
    redirect_from(Path::new(DOCKER), source, data_root)
}

/// Like [`redirect`]. Many plugins also keep their state in Docker's folder of plugins, which this host may lack.
pub(crate) fn redirect_for_plugin(source: &str, data_root: &Path) -> Result<String> {
    match Path::new(source).strip_prefix(Path::new(DOCKER).join("plugins")) {
        Ok(below) => Ok(state_of_plugins(Path::new(DOCKER), data_root)
            .join(below)
            .display()
            .to_string()),
        Err(_) => redirect(source, data_root),
    }
}

/// Once plugins have left their state in our folder, they keep that one.
fn state_of_plugins(docker: &Path, data_root: &Path) -> PathBuf {
    let dockers = docker.join("plugins");
    let ours = data_root.join("plugins");
    let entries = std::fs::read_dir(&ours).into_iter().flatten().count();
    if dockers.exists() && entries == ids_in(&ours).len() {
        dockers
    } else {
        ours
    }
}

fn redirect_from(docker: &Path, source: &str, data_root: &Path) -> Result<String> {
    let is_unused = |folder: &str| {
        let entries = std::fs::read_dir(docker.join(folder));
        let mut entries = entries.into_iter().flatten().flatten();
        !entries.any(|entry| entry.path().is_dir())
    };
    let below = Path::new(source).strip_prefix(docker).ok();
    match below.filter(|_| data_root != docker) {
        Some(path) if path.starts_with("volumes") && is_unused("volumes") => {
            let own: PathBuf = data_root.join(path).components().collect();
            Ok(own.display().to_string())
        }
        Some(path) if path.starts_with("containers") && is_unused("containers") => {
            Err(Error::invalid(format!(
                "cannot mount {source}: this engine writes no JSON log files there. Read logs through the API's \
                 socket, use a log driver, or mount {}/containers and read */container.log in the CRI format",
                data_root.display()
            )))
        }
        _ => Ok(source.to_owned()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn plugins_keep_the_folder_that_has_their_state() {
        let docker = tempfile::tempdir().unwrap();
        let root = tempfile::tempdir().unwrap();
        let chosen = || state_of_plugins(docker.path(), root.path());
        let ours = root.path().join("plugins");
        std::fs::create_dir_all(ours.join("a".repeat(64))).unwrap();
        assert_eq!(chosen(), ours);
        std::fs::create_dir(docker.path().join("plugins")).unwrap();
        assert_eq!(chosen(), docker.path().join("plugins"));
        std::fs::write(ours.join("sshfs-state.json"), "{}").unwrap();
        assert_eq!(chosen(), ours);
    }

    #[test]
    fn dockers_folders_lead_to_ours_unless_docker_has_files_there() {
        let docker = tempfile::tempdir().unwrap();
        let path = |below: &str| docker.path().join(below).display().to_string();
        let redirect = |below| redirect_from(docker.path(), &path(below), Path::new("/ours"));
        assert_eq!(redirect("volumes/").unwrap(), "/ours/volumes");
        assert_eq!(
            redirect("volumes/v/_data").unwrap(),
            "/ours/volumes/v/_data"
        );
        assert_eq!(redirect("volumes2").unwrap(), path("volumes2"));
        let error = redirect("containers").unwrap_err().message;
        assert!(error.contains("mount /ours/containers"), "{error}");
        for folder in ["volumes", "containers"] {
            std::fs::create_dir_all(docker.path().join(folder).join("a")).unwrap();
            assert_eq!(redirect(folder).unwrap(), path(folder));
        }
    }
}
