//! Gets a build's context, with the Dockerfile and all files that it uses: from the client, from a URL or from Git.

use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::sync::Arc;

use engine::toolkit::files::{Destination, Root, Source, TempFolder, remove_where, unpack_tar};
use engine::toolkit::{Doing, blocking};
use engine::{Chunks, Engine};
use engine_types::{Error, Result};
use serde_json::Value;
use tokio::sync::mpsc;

use super::pattern::Ignored;
use super::state::unless_cancelled;
use crate::options::BuildOptions;

const DOCKERFILE_LIMIT: u64 = 4 << 20;

pub(super) fn is_url(text: &str) -> bool {
    text.starts_with("http://") || text.starts_with("https://")
}

pub(super) fn is_git(text: &str) -> bool {
    let address = text.split('#').next().unwrap_or_default();
    (is_url(text) && address.ends_with(".git"))
        || text.starts_with("git://")
        || text.starts_with("git@")
}

/// Puts the context into `dir`. Returns it, and the text of the Dockerfile.
pub(super) async fn read(
    engine: &Engine,
    dir: &Arc<TempFolder>,
    tar: Chunks,
    options: &BuildOptions,
    messages: &mpsc::Sender<Result<Value>>,
) -> Result<(Root, String)> {
    let folder = dir.path().join("context");
    std::fs::create_dir(&folder).doing("create a directory for the context")?;
    let mut root = Root::open(&folder).doing("open the context")?;
    let mut name = options.dockerfile.clone();
    let remote = options.remote.as_str();
    if remote.is_empty() {
        root = blocking(move || unpack_tar(tar, &root, "the build context").map(|()| root)).await?;
    } else if is_git(remote) {
        let below = unless_cancelled(messages, clone(engine, remote, &folder)).await?;
        root = root.folder(&below).map_err(|error| {
            Error::invalid(format!(
                "the repository has no directory {}: {error}",
                below.display()
            ))
        })?;
    } else if is_url(remote) {
        let mut file = unless_cancelled(messages, download(engine, dir.path(), remote)).await?;
        // A file that is no archive is the Dockerfile.
        file.unpacks = true;
        if !file.is_archive() {
            name.clear();
        }
        let path = if file.is_archive() {
            "/"
        } else {
            "/Dockerfile"
        };
        let destination = Destination {
            path: path.into(),
            ..Destination::default()
        };
        root = blocking(move || file.copy(&root, &destination).map(|()| root)).await?;
    } else {
        return Err(Error::invalid("the remote context is no HTTP or Git URL"));
    }
    blocking(move || {
        let text = read_dockerfile(&root, &name)?;
        // Most clients have left these files out already.
        let ignored = Ignored::parse(&read_text(&root, ".dockerignore")?)?;
        if !ignored.is_empty() {
            remove_where(&root, |path| ignored.has(path))?;
        }
        Ok((root, text))
    })
    .await
}

fn read_dockerfile(root: &Root, wanted: &str) -> Result<String> {
    let usual = matches!(wanted, "" | "Dockerfile");
    let names: &[&str] = if usual {
        &["Dockerfile", "dockerfile"]
    } else {
        &[wanted]
    };
    let Some(name) = names
        .iter()
        .find(|name| root.open_file(Path::new(name)).is_ok())
    else {
        return Err(Error::invalid(format!(
            "Cannot locate specified Dockerfile: {}",
            names[0]
        )));
    };
    let text = read_text(root, name)?;
    if text.trim().is_empty() {
        return Err(Error::invalid(format!(
            "the Dockerfile ({name}) cannot be empty"
        )));
    }
    Ok(text)
}

fn read_text(root: &Root, name: &str) -> Result<String> {
    let bytes = root
        .read(name, DOCKERFILE_LIMIT)
        .map_err(|error| Error::invalid(format!("failed to read {name}: {error}")))?;
    Ok(disk::decode_text(&bytes))
}

/// Downloads a file into a new directory below `dir`.
pub(super) async fn download(engine: &Engine, dir: &Path, url: &str) -> Result<Source> {
    let what = "store a download";
    let folder = dir.join(engine_types::id::random()?);
    std::fs::create_dir(&folder).doing(what)?;
    let path = folder.join("download");
    let fetched = engine.config().registries.download(url, &path).await?;
    let modified = fetched
        .modified
        .and_then(|text| jiff::fmt::rfc2822::parse(&text).ok())
        .and_then(|time| time.timestamp().try_into().ok())
        .unwrap_or(std::time::UNIX_EPOCH);
    let file = std::fs::File::open(&path).doing(what)?;
    file.set_modified(modified).doing(what)?;
    let root = Arc::new(Root::open(&folder).doing(what)?);
    let source = Source::find(&root, "/download".into(), false)?;
    let mut source = source.ok_or_else(|| Error::system("the download is gone"))?;
    source.name = fetched.name.map(Into::into);
    Ok(source)
}

/// Checks out `URL#revision:directory`, and returns that directory.
async fn clone(engine: &Engine, remote: &str, folder: &Path) -> Result<PathBuf> {
    let proxies = engine.config().registries.proxies.clone();
    let (url, fragment) = remote.split_once('#').unwrap_or((remote, ""));
    let (revision, below) = fragment.split_once(':').unwrap_or((fragment, ""));
    let revision = if revision.is_empty() {
        "HEAD"
    } else {
        revision
    };
    git(&proxies, folder, &["init", "--quiet"]).await?;
    git(&proxies, folder, &["remote", "add", "--", "origin", url]).await?;
    let fetch = |depth| ["fetch", "--quiet", depth, "--", "origin", revision];
    if git(&proxies, folder, &fetch("--depth=1")).await.is_err() {
        // A plain web server cannot cut the history off.
        git(&proxies, folder, &fetch("--no-tags")).await?;
    }
    git(&proxies, folder, &["checkout", "--quiet", "FETCH_HEAD"]).await?;
    git(
        &proxies,
        folder,
        &["submodule", "update", "--quiet", "--init", "--recursive"],
    )
    .await?;
    // Its URL may have a password, and `COPY . .` takes the repository along.
    git(&proxies, folder, &["remote", "remove", "origin"]).await?;
    Ok(below.into())
}

/// A repository must not lead Git to the host's files, through a submodule.
async fn git(proxies: &registry::Proxies, folder: &Path, arguments: &[&str]) -> Result<()> {
    let output = tokio::process::Command::new("git")
        .args(["-c", "protocol.file.allow=never"])
        .args(arguments)
        .current_dir(folder)
        .env("http_proxy", &proxies.http)
        .env("https_proxy", &proxies.https)
        .env("no_proxy", &proxies.no_proxy)
        .env("GIT_TERMINAL_PROMPT", "0")
        .env("GIT_CONFIG_GLOBAL", "/dev/null")
        .stdin(Stdio::null())
        .kill_on_drop(true)
        .output()
        .await
        .doing("run git")?;
    if output.status.success() {
        return Ok(());
    }
    let said = String::from_utf8_lossy(&output.stderr);
    Err(Error::invalid(format!(
        "git {} failed: {}",
        arguments[0],
        said.trim()
    )))
}
