//! An embedded database in one file.

use std::fmt::Display;
use std::fs::{File, OpenOptions};
use std::io::{self, Read as _, Seek as _};
use std::os::unix::fs::{FileExt as _, OpenOptionsExt as _};
use std::path::{Path, PathBuf};

use parking_lot::RwLock;
use redb::{ReadTransaction, ReadableDatabase, ReadableTable as _, TableError, WriteTransaction};
use serde::{Serialize, de::DeserializeOwned};

use crate::error::{Error, Problem, panic_is_damage};
use crate::file;
use crate::files::{Survives, rename, sync_parent};
use crate::format::Format;
use crate::root::check_root;
use crate::table::Table;

/// How to open a file.
#[derive(Clone, Copy)]
pub struct Options {
    pub format: Format,
    /// Size of the page cache in bytes.
    pub cache: usize,
    /// Whether a write waits for the disk. Without it, the file survives the process but not a power cut.
    pub synced: bool,
}

impl Default for Options {
    fn default() -> Self {
        Self {
            format: Format::FIRST,
            cache: 1 << 20,
            synced: true,
        }
    }
}

/// An open file, locked against other processes until it is dropped.
pub struct Database {
    /// `None` after an error of the disk: redb then refuses all work until the file is opened again.
    redb: RwLock<Option<redb::Database>>,
    file: PathBuf,
    options: Options,
}

impl Database {
    /// Opens a file, or creates it with mode 0600, and brings it to the current format.
    ///
    /// Verifies all checksums first. A commit that a crash has torn is undone; any other damage is an error, and the file stays as it is.
    pub fn open(path: &Path, options: Options) -> Result<Self, Error> {
        let redb = open_redb(path, options).map_err(|problem| Error::new(path, problem))?;
        Ok(Self {
            redb: RwLock::new(Some(redb)),
            file: path.to_owned(),
            options,
        })
    }

    /// Opens a database that is in no file, for simulations of disks.
    #[doc(hidden)]
    pub fn on(storage: impl redb::StorageBackend, options: Options) -> Result<Self, Error> {
        let redb = on_backend(storage, options).map_err(|e| Error::new(Path::new(""), e))?;
        Ok(Self {
            redb: RwLock::new(Some(redb)),
            file: PathBuf::new(),
            options,
        })
    }

    pub fn read<T>(
        &self,
        f: impl FnOnce(&ReadTransaction) -> Result<T, redb::Error>,
    ) -> Result<T, Error> {
        self.with(|redb| f(&redb.begin_read()?))
    }

    /// Commits what `f` has written, or nothing when it fails.
    pub fn write<T>(
        &self,
        f: impl FnOnce(&WriteTransaction) -> Result<T, redb::Error>,
    ) -> Result<T, Error> {
        check_root(&self.file).map_err(|error| Error::new(&self.file, error.into()))?;
        self.with(|redb| {
            let transaction = redb.begin_write()?;
            let value = f(&transaction)?;
            self.options.format.stamp(&transaction)?;
            transaction.commit()?;
            Ok(value)
        })
    }

    /// Calls `f` with the open file. After an error of the disk, such as a full one, the next call opens the file again.
    fn with<T>(
        &self,
        f: impl FnOnce(&redb::Database) -> Result<T, redb::Error>,
    ) -> Result<T, Error> {
        let error = |problem| Error::new(&self.file, problem);
        let mut redb = self.redb.read();
        if redb.is_none() {
            drop(redb);
            let mut closed = self.redb.write();
            if closed.is_none() {
                *closed = Some(open_redb(&self.file, self.options).map_err(error)?);
            }
            drop(closed);
            redb = self.redb.read();
        }
        let result = redb.as_ref().map_or(Err(redb::Error::PreviousIo), f);
        drop(redb);
        if let Err(redb::Error::Io(_) | redb::Error::PreviousIo) = &result {
            *self.redb.write() = None;
        }
        result.map_err(|problem| error(problem.into()))
    }

    /// Reads a whole table; one that does not exist yet is empty.
    pub fn entries(&self, table: Table) -> Result<Entries, Error> {
        let rows = self.read(|transaction| {
            let rows = match transaction.open_table(table.definition()) {
                Err(TableError::TableDoesNotExist(_)) => return Ok(Vec::new()),
                other => other?,
            };
            let entries = rows.iter()?.map(|row| {
                let (key, value) = row?;
                Ok((key.value().to_owned(), value.value().to_owned()))
            });
            entries.collect()
        })?;
        Ok(Entries {
            file: self.file.clone(),
            table,
            rows,
        })
    }

    /// Writes a value as JSON; `None` deletes the entry.
    pub fn set_json<T: Serialize + ?Sized>(
        &self,
        table: Table,
        key: &str,
        value: Option<&T>,
    ) -> Result<(), Error> {
        let json = value.map(serde_json::to_vec).transpose();
        let json = json.map_err(|e| Error::new(&self.file, table.problem(key, e)))?;
        self.write(|transaction| {
            let mut rows = transaction.open_table(table.definition())?;
            match &json {
                Some(json) => rows.insert(key, json.as_slice())?,
                None => rows.remove(key)?,
            };
            Ok(())
        })
    }
}

/// The entries of a table at the time when it was read.
pub struct Entries {
    file: PathBuf,
    table: Table,
    rows: Vec<(String, Vec<u8>)>,
}

impl Entries {
    /// Decodes all values. An error names the file, the table and the key.
    pub fn decode<T, E: Display>(
        self,
        decode: impl Fn(&[u8]) -> Result<T, E>,
    ) -> Result<Vec<(String, T)>, Error> {
        let Self { file, table, rows } = self;
        let decoded = rows.into_iter().map(|(key, value)| match decode(&value) {
            Ok(value) => Ok((key, value)),
            Err(error) => Err(Error::new(&file, table.problem(&key, error))),
        });
        decoded.collect()
    }

    pub fn json<T: DeserializeOwned>(self) -> Result<Vec<(String, T)>, Error> {
        self.decode(|json| serde_json::from_slice(json))
    }
}

fn open_redb(path: &Path, options: Options) -> Result<redb::Database, Problem> {
    check_root(path)?;
    if path.symlink_metadata().map_err(|error| error.kind()).err() != Some(io::ErrorKind::NotFound)
    {
        return open_existing(open_private(path)?, options);
    }
    // A new file gets its name once it is whole: redb refuses one that a crash has left half made.
    let unnamed = path.with_added_extension("creating");
    let storage = file::Allocated::lock(open_private(&unnamed)?, options.synced)?;
    redb::StorageBackend::set_len(&storage, 0)?;
    let redb = on_backend(storage, options)?;
    if path.exists() {
        return Err(redb::DatabaseError::DatabaseAlreadyOpen.into());
    }
    rename(&unnamed, path, Survives::PowerCut)?;
    Ok(redb)
}

fn open_existing(file: File, options: Options) -> Result<redb::Database, Problem> {
    refuse_empty(&file)?;
    let storage = file::Allocated::lock(file.try_clone()?, options.synced)?;
    let header = read_header(&file)?;
    let opened = on_backend(storage, options);
    // After a crash, redb rewrites the header before it verifies the rest.
    if matches!(opened, Err(Problem::Damaged(_))) && read_header(&file)? != header {
        file.write_all_at(&header, 0)?;
        file.sync_data()?;
    }
    opened
}

/// Reads the first bytes. Every commit changes them, and leaves the pages of the commit before it alone.
pub(crate) fn read_header(mut file: &File) -> io::Result<Vec<u8>> {
    let mut header = Vec::new();
    file.rewind()?;
    file.take(512).read_to_end(&mut header)?;
    Ok(header)
}

fn on_backend(
    storage: impl redb::StorageBackend,
    options: Options,
) -> Result<redb::Database, Problem> {
    let mut builder = redb::Builder::new();
    builder.set_cache_size(options.cache);
    builder.set_check_integrity_on_open(true);
    panic_is_damage(|| {
        let redb = builder.create_with_backend(storage)?;
        options.format.check_or_migrate(&redb)?;
        Ok(redb)
    })
}

/// Fails for a file without content, which redb would take for a new database.
pub(crate) fn refuse_empty(file: &File) -> Result<(), Problem> {
    if file.metadata()?.len() == 0 {
        return Err(Problem::Damaged("it is empty".into()));
    }
    Ok(())
}

pub(crate) fn open_private(path: &Path) -> io::Result<File> {
    let file = OpenOptions::new()
        .read(true)
        .write(true)
        .create(true)
        .truncate(false)
        .mode(0o600)
        .open(path)?;
    sync_parent(path)?;
    Ok(file)
}
