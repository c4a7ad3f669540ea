//! Reads Docker's images, volumes and containers from the files in its data root, which works whether dockerd runs or not.

use std::fs;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};

use serde::{Deserialize, Serialize};
use serde_json::Value;

/// Databases of networks, volumes and tasks, which a running dockerd keeps locked.
const DATABASES: [&str; 3] = [
    "network/files/local-kv.db",
    "volumes/metadata.db",
    "swarm/worker/tasks.db",
];

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum Kind {
    Image,
    Volume,
    Container,
    Network,
}

/// An object that does not move with the node.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "PascalCase")]
pub struct NotMoved {
    pub kind: Kind,
    pub name: String,
    /// How to move it by hand.
    pub how: String,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Container {
    pub name: String,
    /// A service's container: the swarm creates it again.
    pub is_task: bool,
    pub is_running: bool,
}

pub fn dockerd_is_running(root: &Path) -> bool {
    DATABASES.iter().any(|file| is_locked(&root.join(file)))
}

/// Whether a process holds a lock on the file.
pub fn is_locked(path: &Path) -> bool {
    let Ok(file) = fs::File::open(path) else {
        return false;
    };
    matches!(file.try_lock_shared(), Err(fs::TryLockError::WouldBlock))
}

/// Whether the process is alive and belongs to the container: the name of its cgroup has the container's id.
pub fn container_is_running(pid: u64, id: &str) -> bool {
    let cgroups = fs::read_to_string(format!("/proc/{pid}/cgroup"));
    pid > 0 && cgroups.is_ok_and(|cgroups| cgroups.contains(id))
}

pub fn containers(root: &Path) -> Result<Vec<Container>, String> {
    #[derive(Deserialize)]
    #[serde(rename_all = "PascalCase")]
    struct File {
        name: String,
        #[serde(rename = "ID")]
        id: String,
        state: State,
        config: Config,
    }
    #[derive(Deserialize)]
    #[serde(rename_all = "PascalCase")]
    struct State {
        running: bool,
        pid: u64,
    }
    #[derive(Deserialize)]
    #[serde(rename_all = "PascalCase")]
    struct Config {
        labels: Option<serde_json::Map<String, Value>>,
    }
    let mut found = Vec::new();
    for dir in entries(&root.join("containers"))? {
        // The file is missing while a container is being removed, and in other directories.
        let Some(file) = read_json::<File>(&dir.join("config.v2.json"))? else {
            continue;
        };
        let labels = file.config.labels.unwrap_or_default();
        found.push(Container {
            name: file.name.trim_start_matches('/').to_owned(),
            is_task: labels.contains_key("com.docker.swarm.task.id"),
            is_running: file.state.running && container_is_running(file.state.pid, &file.id),
        });
    }
    Ok(found)
}

/// Lists everything that does not move with the node, and how to move it by hand.
pub fn not_moved(root: &Path, containers: &[Container]) -> Result<Vec<NotMoved>, String> {
    let mut found = images(root)?;
    found.extend(volumes(root)?);
    let standalone = containers.iter().filter(|container| !container.is_task);
    found.extend(standalone.map(|container| NotMoved {
        kind: Kind::Container,
        name: container.name.clone(),
        how: "start it again with docker run and the same options (docker inspect shows them); to keep files that it wrote \
              outside of volumes, save it as an image first: docker commit"
            .into(),
    }));
    found.push(NotMoved {
        kind: Kind::Network,
        name: "of this host only".into(),
        how: "create them again with docker network create (docker network ls -f scope=local shows them)"
            .into(),
    });
    Ok(found)
}

fn images(root: &Path) -> Result<Vec<NotMoved>, String> {
    #[derive(Deserialize)]
    #[serde(rename_all = "PascalCase")]
    struct File {
        repositories:
            std::collections::BTreeMap<String, std::collections::BTreeMap<String, String>>,
    }
    let how = |name: &str| {
        format!(
            "while dockerd runs: docker save -o FILE {name}; when pontoon runs: docker load -i FILE"
        )
    };
    let image = |name: &str| NotMoved {
        kind: Kind::Image,
        name: name.into(),
        how: how(name),
    };
    let (mut images, mut has_list) = (Vec::new(), false);
    for driver in entries(&root.join("image"))? {
        let Some(file) = read_json::<File>(&driver.join("repositories.json"))? else {
            continue;
        };
        has_list = true;
        let names = file.repositories.values().flat_map(|names| names.keys());
        // Skip digests: they name the same images as the tags.
        images.extend(
            names
                .filter(|name| !name.contains('@'))
                .map(|name| image(name)),
        );
    }
    if !has_list {
        // Docker 29 keeps images in containerd, which has no such file.
        images.push(NotMoved {
            kind: Kind::Image,
            name: "all (docker image ls shows them)".into(),
            how: how("NAME"),
        });
    }
    Ok(images)
}

fn volumes(root: &Path) -> Result<Vec<NotMoved>, String> {
    let mut volumes = Vec::new();
    for dir in entries(&root.join("volumes"))? {
        let data = dir.join("_data");
        if !data.is_dir() {
            continue;
        }
        let name = dir
            .file_name()
            .unwrap_or_default()
            .to_string_lossy()
            .into_owned();
        let options = read_json::<Value>(&dir.join("opts.json"))?;
        let option = |(key, name)| {
            let value = options
                .as_ref()?
                .get(key)?
                .as_str()
                .filter(|v| !v.is_empty())?;
            Some(format!(" --opt {name}='{value}'"))
        };
        let mount_options: String = [
            ("MountType", "type"),
            ("MountOpts", "o"),
            ("MountDevice", "device"),
        ]
        .into_iter()
        .filter_map(option)
        .collect();
        let how = match mount_options.is_empty() {
            true => format!(
                "when pontoon runs: docker volume create {name}; cp -a {}/. \"$(docker volume inspect -f '{{{{.Mountpoint}}}}' {name})\"",
                data.display()
            ),
            false => format!("when pontoon runs: docker volume create{mount_options} {name}"),
        };
        volumes.push(NotMoved {
            kind: Kind::Volume,
            name,
            how,
        });
    }
    Ok(volumes)
}

fn entries(dir: &Path) -> Result<Vec<PathBuf>, String> {
    let read = match fs::read_dir(dir) {
        Ok(read) => read,
        Err(e) if e.kind() == ErrorKind::NotFound => return Ok(Vec::new()),
        Err(e) => return Err(format!("{}: {e}", dir.display())),
    };
    let mut paths: Vec<_> = read.flatten().map(|entry| entry.path()).collect();
    paths.sort();
    Ok(paths)
}

/// `None` if there is no such file.
fn read_json<T: for<'a> Deserialize<'a>>(path: &Path) -> Result<Option<T>, String> {
    match fs::read(path) {
        Ok(bytes) => serde_json::from_slice(&bytes)
            .map(Some)
            .map_err(|e| format!("{}: {e}", path.display())),
        Err(e) if matches!(e.kind(), ErrorKind::NotFound | ErrorKind::NotADirectory) => Ok(None),
        Err(e) => Err(format!("{}: {e}", path.display())),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn write(root: &Path, path: &str, text: &str) {
        let path = root.join(path);
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        fs::write(path, text).unwrap();
    }

    #[test]
    fn dockers_objects_are_listed() {
        let dir = tempfile::tempdir().unwrap();
        let root = dir.path();
        let container = |name: &str, labels: &str| {
            format!(
                r#"{{"ID":"c1","Name":"/{name}","State":{{"Running":true,"Pid":1}},"Config":{{"Labels":{labels}}}}}"#
            )
        };
        write(
            root,
            "containers/c1/config.v2.json",
            &container("lone", "null"),
        );
        let task = container("s.1.x", r#"{"com.docker.swarm.task.id":"x"}"#);
        write(root, "containers/c2/config.v2.json", &task);
        write(root, "containers/gone/hostname", "x");
        let repositories = r#"{"Repositories":{"busybox":{"busybox:latest":"sha256:1","busybox@sha256:2":"sha256:1"}}}"#;
        write(root, "image/overlay2/repositories.json", repositories);
        write(root, "volumes/v/_data/file", "x");
        fs::create_dir_all(root.join("volumes/nfs/_data")).unwrap();
        write(
            root,
            "volumes/nfs/opts.json",
            r#"{"MountType":"nfs","MountOpts":"addr=10.0.0.1","MountDevice":":/x"}"#,
        );
        write(root, "volumes/metadata.db", "");

        let found = containers(root).unwrap();
        let named: Vec<_> = found
            .iter()
            .map(|c| (c.name.as_str(), c.is_task, c.is_running))
            .collect();
        assert_eq!(named, [("lone", false, false), ("s.1.x", true, false)]);
        let objects = not_moved(root, &found).unwrap();
        let named: Vec<_> = objects.iter().map(|o| (o.kind, o.name.as_str())).collect();
        assert_eq!(
            named,
            [
                (Kind::Image, "busybox:latest"),
                (Kind::Volume, "nfs"),
                (Kind::Volume, "v"),
                (Kind::Container, "lone"),
                (Kind::Network, "of this host only"),
            ]
        );
        assert!(
            objects[1]
                .how
                .contains("--opt type='nfs' --opt o='addr=10.0.0.1' --opt device=':/x' nfs"),
            "{}",
            objects[1].how
        );
        write(root, "containers/c3/config.v2.json", "{");
        assert!(
            containers(root)
                .unwrap_err()
                .contains("c3/config.v2.json: ")
        );
    }

    #[test]
    fn running_daemon_is_recognised_by_its_lock() {
        let dir = tempfile::tempdir().unwrap();
        write(dir.path(), DATABASES[1], "");
        assert!(!dockerd_is_running(dir.path()));
        let held = fs::File::open(dir.path().join(DATABASES[1])).unwrap();
        held.lock().unwrap();
        assert!(dockerd_is_running(dir.path()) && dockerd_is_running(dir.path()));
        drop(held);
        assert!(!dockerd_is_running(dir.path()));
    }
}
