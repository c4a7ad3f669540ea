//! Reads the files and links of a tar as they arrive, without unpacking it.

use std::ffi::OsStr;
use std::io::{self, Read};
use std::os::unix::ffi::OsStrExt as _;
use std::path::{Path, PathBuf};

use super::header::{self, Kind};
use super::unpack::PADDING_LIMIT;
use crate::files::root::absolute;

pub(crate) enum Item<'a> {
    File {
        size: u64,
        content: &'a mut (dyn Read + Send),
    },
    /// The absolute path that a symbolic or hard link leads to.
    Link(PathBuf),
}

/// Calls `visit` with the absolute path of each file and link. It need not read a file to its end.
pub(crate) fn for_each(
    mut tar: impl Read + Send,
    mut visit: impl FnMut(PathBuf, Item<'_>) -> io::Result<()>,
) -> io::Result<()> {
    while let Some(header) = header::read(&mut tar)? {
        let path = absolute(Path::new(OsStr::from_bytes(&header.name)));
        let target = Path::new(OsStr::from_bytes(&header.target));
        let mut content = (&mut tar).take(header.stored);
        match header.kind {
            Kind::File if header.parts.is_some() => {
                return Err(io::Error::other(format!(
                    "{:.300} is a sparse file: pack the archive without --sparse",
                    path.to_string_lossy()
                )));
            }
            Kind::File => visit(
                path,
                Item::File {
                    size: header.size,
                    content: &mut content,
                },
            )?,
            Kind::Symlink => {
                let target = absolute(&path.with_file_name(target));
                visit(path, Item::Link(target))?;
            }
            Kind::HardLink => visit(path, Item::Link(absolute(target)))?,
            _ => {}
        }
        io::copy(&mut content, &mut io::sink())?;
        if content.limit() > 0 {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
        header::skip_padding(&mut tar, header.stored)?;
    }
    // A compressed stream has its checksum at its very end.
    io::copy(&mut tar.take(PADDING_LIMIT), &mut io::sink()).map(drop)
}
