//! Stores objects as JSON files in a directory. Each file is written atomically.

use std::marker::PhantomData;
use std::path::{Path, PathBuf};
use std::{fs, io};

use disk::Survives;
use disk::json::{self, Record};
use engine_types::{Error, Result};

/// A directory with one object per file, named after the object's id. The caller must validate ids.
pub struct ObjectDir<T> {
    dir: PathBuf,
    survives: Survives,
    object: PhantomData<fn(T)>,
}

impl<T: Record> ObjectDir<T> {
    pub fn open(dir: PathBuf, survives: Survives) -> Result<Self> {
        disk::create_dirs(&dir, 0o700).map_err(|e| failed("create", &dir, e))?;
        Ok(Self {
            dir,
            survives,
            object: PhantomData,
        })
    }

    /// Reads all objects. Fails if a file cannot be read: without its record, an address would be given out twice.
    pub fn all(&self) -> Result<Vec<T>> {
        let mut all = Vec::new();
        for path in record_files(&self.dir)? {
            let read = fs::read(&path).and_then(|text| Ok(json::decode(&text)?));
            let advice = "restore it from a backup, or remove it and recreate the container or network that it names";
            all.push(
                read.map_err(|e| Error::system(format!("read {}: {e}: {advice}", path.display())))?,
            );
        }
        Ok(all)
    }

    pub fn write(&self, id: &str, object: &T) -> Result<()> {
        let path = self.path(id);
        json::save(&path, object, self.survives).map_err(|e| failed("write", &path, e))
    }

    pub fn remove(&self, id: &str) -> Result<()> {
        let path = self.path(id);
        disk::remove_file(&path, self.survives).map_err(|e| failed("remove", &path, e))
    }

    fn path(&self, id: &str) -> PathBuf {
        self.dir.join(format!("{id}.json"))
    }
}

/// Lists the JSON files in a directory. Other files are left from interrupted writes.
pub(super) fn record_files(dir: &Path) -> Result<Vec<PathBuf>> {
    let mut files = Vec::new();
    for entry in fs::read_dir(dir).map_err(|e| failed("read", dir, e))? {
        let path = entry.map_err(|e| failed("read", dir, e))?.path();
        if path.extension().is_some_and(|e| e == "json") {
            files.push(path);
        }
    }
    Ok(files)
}

pub(super) fn failed(what: &str, path: &Path, error: io::Error) -> Error {
    Error::system(format!("cannot {what} {}: {error}", path.display()))
}
