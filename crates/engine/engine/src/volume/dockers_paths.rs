//! Binds of folders in Docker's data root, which stacks name whatever the engine's own root is.

use std::path::{Path, PathBuf};

use crate::files::directory::ids_in;
use crate::files::dockers_view::{self, DOCKERS_ROOT, has_dockers_data};
use crate::model::mount::ContainerMount;

/// The path to mount for `source`. As long as Docker has files there, those are meant.
pub(super) fn redirect(source: &str, data_root: &Path) -> String {
    redirect_from(Path::new(DOCKERS_ROOT), source, data_root)
}

/// Like [`redirect`]. Many plugins also keep their state in Docker's folder of plugins, which this host may lack.
pub(crate) fn redirect_for_plugin(source: &str, data_root: &Path) -> String {
    match Path::new(source).strip_prefix(Path::new(DOCKERS_ROOT).join("plugins")) {
        Ok(below) => state_of_plugins(Path::new(DOCKERS_ROOT), data_root)
            .join(below)
            .display()
            .to_string(),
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

fn redirect_from(docker: &Path, source: &str, data_root: &Path) -> String {
    let Ok(below) = Path::new(source).strip_prefix(docker) else {
        return source.to_owned();
    };
    let is_ours =
        |folder: &str| below.starts_with(folder) && !has_dockers_data(&docker.join(folder));
    // The view of `containers` is the better source: it lacks the containers' mounted file systems.
    let has_view = || dockers_view::is_view(&docker.join("containers"));
    if is_ours("volumes") || (is_ours("containers") && !has_view()) {
        let own: PathBuf = data_root.join(below).components().collect();
        return own.display().to_string();
    }
    source.to_owned()
}

/// Gives writable binds the paths behind the read-only view, for one start. This blocks.
pub(crate) fn leave_view(mut mounts: Vec<ContainerMount>, data_root: &Path) -> Vec<ContainerMount> {
    for mount in &mut mounts {
        let point = &mut mount.point;
        if point.r#type == "bind"
            && point.rw
            && let Some(path) = dockers_view::behind(Path::new(&point.source))
        {
            point.source = path.display().to_string();
            // It would keep the containers' file systems mounted.
            mount.non_recursive |= path.starts_with(data_root.join("containers"));
            if !mount.non_recursive && point.propagation == "rprivate" {
                "rslave".clone_into(&mut point.propagation);
            }
        }
    }
    mounts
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
        assert_eq!(redirect("volumes/"), "/ours/volumes");
        assert_eq!(redirect("volumes/v/_data"), "/ours/volumes/v/_data");
        assert_eq!(redirect("volumes2"), path("volumes2"));
        assert_eq!(redirect("containers"), "/ours/containers");
        for folder in ["volumes", "containers"] {
            std::fs::create_dir_all(docker.path().join(folder).join("a")).unwrap();
            assert_eq!(redirect(folder), path(folder));
        }
    }
}
