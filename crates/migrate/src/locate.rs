//! Finds Docker's data: from the answers of a running dockerd, or else where only one place fits.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use anyhow::{Context as _, Result, bail};
use engine::dockers_view::{DOCKERS_ROOT, is_view};
use engine_types::system::Info;

use crate::api::Api;
use crate::docker::{self, Overlay2, Store, Stores};
use crate::folders::is_same_file;
use crate::request::{Host, Request, StoreKind};
use crate::roots::Roots;

const ASK_DOCKERD: &str = "start dockerd, so that it can be asked";

/// Finds the data that is to move to Pontoon.
pub async fn live_data(request: &Request, host: &impl Host) -> Result<Roots> {
    let Some(dockerd) = host.dockerd() else {
        return from_files(request);
    };
    let address = dockerd.address.context(
        "dockerd cannot be asked: let it listen on a unix socket too, or stop it and name its data root with --from",
    )?;
    let info = Api { host, address }.get::<Info>("/info").await;
    let info = info.context("dockerd runs, but does not answer")?;
    let root = PathBuf::from(&info.docker_root_dir);
    if let Some(given) = &request.docker_root
        && !is_same_file(given, &root)
    {
        bail!(
            "dockerd uses the data root {}, not {}: correct --from, or stop dockerd",
            root.display(),
            given.display()
        );
    }
    if !docker::is_in_use(&root) {
        bail!(
            "dockerd's data root is not the directory {} of this host: a dockerd in a container cannot move",
            root.display()
        );
    }
    Ok(Roots {
        stores: vec![live_store(request, &root, &info)?],
        docker: root,
        docker_exec: request.docker_exec_root.clone().or(Some(dockerd.exec_root)),
        ..usual(request)
    })
}

fn live_store(request: &Request, root: &Path, info: &Info) -> Result<Store> {
    if info
        .security_options
        .iter()
        .any(|option| option == "name=userns" || option == "name=rootless")
    {
        bail!(
            "Docker runs with user namespaces (userns-remap or rootless), which Pontoon lacks: \
             stay with Docker, or create the containers again without them"
        );
    }
    let kind = match info.driver.as_str() {
        "overlay2" => StoreKind::Overlay2,
        "overlayfs" => StoreKind::Containerd,
        other => bail!(unreadable(other)),
    };
    if request.store.is_some_and(|given| given != kind) {
        bail!("dockerd uses another image store than --from-store names: leave that flag out");
    }
    if kind == StoreKind::Overlay2 {
        // The marks of deleted folders that a privileged Docker has written are invisible here.
        let is_userxattr = |row: &[String; 2]| row[0] == "userxattr" && row[1] == "true";
        if engine::in_user_namespace() && !info.driver_status.iter().flatten().any(is_userxattr) {
            bail!(
                "Docker's layers do not use userxattr, which Pontoon needs in a user namespace: save the images (docker save), and create the containers again"
            );
        }
        return Ok(Store::Overlay2);
    }
    let mut roots = containerd_roots(request, root).into_iter();
    let running = roots.find(|root| docker::is_locked(&root.join(docker::CONTAINERD_DATABASE)));
    running.map(Store::Containerd).context(
        "the root of Docker's containerd is not found: name it with --from-containerd-root",
    )
}

fn unreadable(driver: &str) -> String {
    format!(
        "Docker uses the storage driver {driver}, and only overlay2 and containerd's overlayfs can move: \
         save the images (docker save), switch Docker to overlay2, and create the containers again"
    )
}

/// The places that flags and `daemon.json` name, with every image store that may be there.
pub fn usual(request: &Request) -> Roots {
    let given = request
        .docker_root
        .as_ref()
        .or(request.configured_docker_root.as_ref());
    let docker = given.cloned().unwrap_or(DOCKERS_ROOT.into());
    let mut stores = vec![Store::Overlay2];
    stores.extend(
        containerd_roots(request, &docker)
            .into_iter()
            .map(Store::Containerd),
    );
    // With another data root, the usual exec root may be that of another dockerd.
    let exec_root = request.docker_root.is_none().then(|| "/run/docker".into());
    Roots {
        docker,
        docker_exec: request.docker_exec_root.clone().or(exec_root),
        stores,
        shares_volumes: false,
        pontoon: request.data_root.clone(),
    }
}

fn containerd_roots(request: &Request, docker: &Path) -> Vec<PathBuf> {
    let mut roots = vec![docker.join("containerd/daemon")];
    match &request.containerd_root {
        Some(given) if given.join(docker::CONTAINERD_DATABASE).exists() => {
            roots = vec![given.clone()]
        }
        None if request.docker_root.is_none() => {
            let configured = containerds_root("/etc/containerd/config.toml");
            roots.push(configured.unwrap_or("/var/lib/containerd".into()));
        }
        _ => {}
    }
    roots
}

/// Reads the key `root` at the top of containerd's configuration.
fn containerds_root(file: &str) -> Option<PathBuf> {
    let text = disk::read_text(file).ok()?;
    let top = text
        .lines()
        .take_while(|line| !line.trim().starts_with('['));
    let mut pairs = top.filter_map(|line| line.split_once('='));
    let (_, value) = pairs.find(|(key, _)| key.trim() == "root")?;
    value.split(['"', '\'']).nth(1).map(PathBuf::from)
}

fn from_files(request: &Request) -> Result<Roots> {
    let mut roots = usual(request);
    let root = &roots.docker;
    let shown = root.display();
    if request.docker_root.is_none()
        && let Some(doubt) = doubt_about(root)
    {
        bail!(
            "Docker's data root may not be {shown}, because {doubt}: {ASK_DOCKERD}, or name the root with --from"
        );
    }
    if !has_containers(root) || is_remapped(root) {
        bail!(
            "{shown} is no data root of Docker, or one with userns-remap: {ASK_DOCKERD}, or name the root with --from"
        );
    }
    let mut used = Vec::new();
    for store in &roots.stores {
        let is_wanted = request
            .store
            .is_none_or(|kind| (kind == StoreKind::Overlay2) == (*store == Store::Overlay2));
        if is_wanted
            && !Stores::open(root, std::slice::from_ref(store))?
                .images
                .is_empty()
        {
            used.push(store.clone());
        }
    }
    if request.store.is_none() {
        check_only_store(root, &used)?;
    }
    if used.len() > 1 || used.is_empty() && request.store == Some(StoreKind::Containerd) {
        bail!(
            "the root of Docker's containerd is not certain: {ASK_DOCKERD}, or name it with --from-containerd-root"
        );
    }
    roots.stores = vec![used.pop().unwrap_or(Store::Overlay2)];
    Ok(roots)
}

fn has_containers(root: &Path) -> bool {
    let folder = root.join("containers");
    folder.is_dir() && !is_view(&folder)
}

/// Fails if images and containers are of several storage drivers, or of one that cannot be read.
fn check_only_store(root: &Path, used: &[Store]) -> Result<()> {
    let mut drivers = BTreeSet::from_iter(Overlay2(root).other_drivers()?);
    drivers.extend(used.iter().map(|store| store.driver().to_owned()));
    for (_, dir) in docker::container_folders(&root.join("containers"))? {
        drivers.extend(docker::Container::read(&dir).map(|container| container.driver));
    }
    for (name, dir) in docker::entries(root)? {
        if is_remapped(&dir) {
            drivers.insert(format!("userns-remap in {name}"));
        }
    }
    match &Vec::from_iter(drivers)[..] {
        [] => Ok(()),
        [only] if only == "overlay2" || !used.is_empty() => Ok(()),
        [only] if only == "overlayfs" => {
            bail!(
                "the root of Docker's containerd is not found: name it with --from-containerd-root"
            )
        }
        [only] => bail!(unreadable(only)),
        several => bail!(
            "Docker has data in several stores ({}), and shows only one: {ASK_DOCKERD}, or name it with --from-store",
            several.join(", ")
        ),
    }
}

/// With userns-remap, dockerd keeps its data in a folder `UID.GID` that belongs to that group.
fn is_remapped(dir: &Path) -> bool {
    use std::os::unix::fs::MetadataExt as _;
    let ids = dir
        .file_name()
        .and_then(|name| name.to_str()?.split_once('.'));
    let group = dir.metadata().map(|found| found.gid());
    ids.is_some_and(|(uid, gid)| {
        uid.parse::<u32>().is_ok() && group.is_ok_and(|group| gid.parse() == Ok(group))
    })
}

/// Looks for signs that a stopped dockerd has used another data root.
fn doubt_about(root: &Path) -> Option<String> {
    let last_run = containerds_root("/run/docker/containerd/containerd.toml");
    let last_run = last_run.as_ref().and_then(|root| root.ancestors().nth(2));
    let usual = [DOCKERS_ROOT, "/var/snap/docker/common/var-lib-docker"].map(Path::new);
    for other in usual.into_iter().chain(last_run) {
        if has_containers(other) && !is_same_file(other, root) {
            return Some(format!("{} is one too", other.display()));
        }
    }
    let mut files = crate::units::overrides();
    let others = [
        "/etc/default/docker",
        "/etc/sysconfig/docker",
        "/etc/conf.d/docker",
        "/lib/systemd/system/docker.service",
    ];
    files.extend(others.map(PathBuf::from));
    files.extend(crate::units::drop_ins());
    for file in files {
        let text = disk::read_text(&file).unwrap_or_default();
        let lines = text.lines().filter(|line| !line.trim().starts_with('#'));
        let mut words = lines.flat_map(|line| line.split([' ', '\t', '=', '"', '\'']));
        if let Some(flag) =
            words.find(|word| matches!(*word, "--data-root" | "--graph" | "-g" | "--config-file"))
        {
            return Some(format!("{} gives dockerd {flag}", file.display()));
        }
    }
    None
}
