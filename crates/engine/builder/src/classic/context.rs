//! Reads the context that a client sends: a tar with the Dockerfile and all files that it uses.

use std::path::Path;

use engine::Chunks;
use engine::toolkit::Doing;
use engine::toolkit::files::{Root, unpack_tar};
use engine_types::{Error, Result};

const DOCKERFILE_LIMIT: u64 = 4 << 20;

/// Unpacks the context into `dir`, and returns the text of the Dockerfile.
pub(super) fn read_context(dir: &Path, context: Chunks, dockerfile: &str) -> Result<String> {
    let target = dir.join("context");
    std::fs::create_dir(&target).doing("create a directory for the context")?;
    let root = Root::open(&target).doing("open the context")?;
    unpack_tar(context, &root, "the build context")?;
    // buildah takes a pattern with spaces around it literally.
    let ignored = read_text(&root, ".dockerignore")?;
    let ignored = ignored
        .lines()
        .map(|line| match line.trim().strip_prefix('!') {
            Some(pattern) => format!("!{}\n", pattern.trim()),
            None => format!("{}\n", line.trim()),
        });
    std::fs::write(dir.join("ignored"), ignored.collect::<String>()).doing("read .dockerignore")?;
    let text = read_text(&root, dockerfile)?;
    match text.trim() {
        "" if root.open_file(Path::new(dockerfile)).is_err() => Err(Error::invalid(format!(
            "Cannot locate specified Dockerfile: {dockerfile}"
        ))),
        "" => Err(Error::invalid(format!(
            "the Dockerfile ({dockerfile}) cannot be empty"
        ))),
        _ => Ok(text),
    }
}

fn read_text(root: &Root, name: &str) -> Result<String> {
    let bytes = root
        .read(name, DOCKERFILE_LIMIT)
        .map_err(|error| Error::invalid(format!("failed to read {name}: {error}")))?;
    Ok(disk::decode_text(&bytes))
}
