//! Applies the stream's changes to the target, and remembers what each entry should be.

use std::collections::{BTreeMap, BTreeSet};
use std::ffi::OsStr;
use std::fs::File;
use std::io::{self, ErrorKind};
use std::mem;
use std::num::NonZero;
use std::ops::Range;
use std::os::fd::AsFd as _;
use std::os::unix::ffi::OsStrExt as _;
use std::os::unix::fs::FileExt as _;

use rustix::fs::{self, Advice, AtFlags, FallocateFlags, FileType, Mode, OFlags};
use rustix::io::Errno;

use crate::blocks::{Block, CHUNK, Hash, hash_of, starting_in};
use crate::node::{Attributes, Kind, Node};
use crate::tree::{LOST_AND_FOUND, Tree, check_path, split_last};
use crate::wire::corrupt;

#[derive(Default)]
pub(crate) struct Replica {
    pub entries: BTreeMap<Vec<u8>, Expected>,
    /// The ranges that this pass has written, for each file.
    pub written: Vec<(Vec<u8>, Vec<Range<u64>>)>,
    /// The directories whose attributes have to be set at the end of this pass.
    touched: BTreeSet<Vec<u8>>,
}

#[derive(Default)]
pub(crate) struct Expected {
    /// The hash of the kind and the attributes, or of a hard link's original path.
    pub metadata: Hash,
    pub blocks: Vec<Block>,
    /// Only directories and the root keep their attributes.
    pub attributes: Option<Box<Attributes>>,
}

/// A regular file that takes holes and data.
pub(crate) struct OpenFile {
    pub path: Vec<u8>,
    file: File,
    attributes: Attributes,
    /// The blocks of earlier passes. One that has been replaced has a length of zero.
    old: Vec<Block>,
    new: Vec<Block>,
    written: Vec<Range<u64>>,
}

impl Replica {
    /// Creates or updates an entry. A regular file is returned, and has to be passed to [`Self::close`].
    pub fn put(
        &mut self,
        tree: &Tree,
        path: &[u8],
        kind: &Kind,
        attributes: Attributes,
    ) -> io::Result<Option<OpenFile>> {
        let is_new = !path.is_empty() && !self.entries.contains_key(path);
        let created = if is_new {
            self.create(tree, path, kind)?
        } else {
            None
        };
        let expected = self.entries.entry(path.to_vec()).or_default();
        expected.metadata = hash_of(&(kind, &attributes))?;
        if path.is_empty() || *kind == Kind::Directory {
            expected.attributes = Some(Box::new(attributes.clone()));
        }
        match kind {
            Kind::File => {
                let file = created.map_or_else(|| tree.node(path)?.open_file(true), Ok)?;
                file.set_len(attributes.size)?;
                let old = mem::take(&mut expected.blocks);
                return Ok(Some(OpenFile {
                    path: path.to_vec(),
                    file,
                    attributes,
                    old,
                    new: Vec::new(),
                    written: Vec::new(),
                }));
            }
            Kind::Directory => {
                self.touched.insert(path.to_vec());
            }
            _ => tree.node(path)?.set_attributes(&attributes)?,
        }
        Ok(None)
    }

    pub fn close(&mut self, open: OpenFile) -> io::Result<()> {
        Node::new(open.file.into())?.set_attributes(&open.attributes)?;
        let mut blocks = open.old;
        blocks.retain(|block| block.length > 0 && block.offset < open.attributes.size);
        blocks.extend(open.new);
        blocks.sort_by_key(|block| block.offset);
        blocks.shrink_to_fit();
        if !open.written.is_empty() {
            self.written.push((open.path.clone(), open.written));
        }
        self.entries.entry(open.path).or_default().blocks = blocks;
        Ok(())
    }

    pub fn link(&mut self, tree: &Tree, path: &[u8], original: &[u8]) -> io::Result<()> {
        check_path(original)?;
        let (original_parent, original_name) = split_last(original);
        let from = tree.node(original_parent)?;
        let (parent, name) = self.open_parent(tree, path)?;
        remove_lost_and_found(&parent, path)?;
        fs::linkat(&from.fd, original_name, &parent.fd, name, AtFlags::empty())?;
        self.entries.entry(path.to_vec()).or_default().metadata = hash_of(&original)?;
        Ok(())
    }

    pub fn remove(&mut self, tree: &Tree, path: &[u8]) -> io::Result<()> {
        let (parent, name) = self.open_parent(tree, path)?;
        // A zero byte separates the names of a path, so all paths below this one sort before the byte 1.
        let subtree = path.to_vec()..[path, &[1]].concat();
        self.entries.extract_if(subtree, |_, _| true).for_each(drop);
        disk::remove_tree(parent.fd.as_fd(), OsStr::from_bytes(name))
    }

    pub fn is_directory(&self, path: &[u8]) -> bool {
        self.entries
            .get(path)
            .is_some_and(|entry| entry.attributes.is_some())
    }

    /// Sets the attributes of the directories that have changed. The root waits for the last pass, so a new one stays private.
    pub fn finish_directories(&mut self, tree: &Tree, is_last: bool) -> io::Result<()> {
        self.touched.insert(Vec::new());
        for path in mem::take(&mut self.touched) {
            let attributes = self
                .entries
                .get(&path)
                .and_then(|entry| entry.attributes.as_ref());
            if let Some(attributes) = attributes
                && (is_last || !path.is_empty())
            {
                let result = tree
                    .node(&path)
                    .and_then(|node| node.set_attributes(attributes));
                result.map_err(|error| tree.at(&path, error))?;
            }
        }
        Ok(())
    }

    fn create(&mut self, tree: &Tree, path: &[u8], kind: &Kind) -> io::Result<Option<File>> {
        let (parent, name) = self.open_parent(tree, path)?;
        if *kind != Kind::Directory {
            remove_lost_and_found(&parent, path)?;
        }
        let mode = Mode::RUSR | Mode::WUSR;
        let special = |file_type, device| fs::mknodat(&parent.fd, name, file_type, mode, device);
        match kind {
            Kind::File => {
                let flags = OFlags::CREATE | OFlags::EXCL | OFlags::WRONLY | OFlags::CLOEXEC;
                return Ok(Some(fs::openat(&parent.fd, name, flags, mode)?.into()));
            }
            Kind::Directory => match fs::mkdirat(&parent.fd, name, Mode::RWXU) {
                Err(Errno::EXIST) if path == LOST_AND_FOUND.as_bytes() => {}
                other => other?,
            },
            Kind::Symlink(target) => fs::symlinkat(&target[..], &parent.fd, name)?,
            Kind::Fifo => special(FileType::Fifo, 0)?,
            Kind::CharacterDevice(device) => special(FileType::CharacterDevice, *device)?,
            Kind::BlockDevice(device) => special(FileType::BlockDevice, *device)?,
        }
        Ok(None)
    }

    /// Checks a path from the stream, and opens its directory for a change.
    fn open_parent<'a>(&mut self, tree: &Tree, path: &'a [u8]) -> io::Result<(Node, &'a [u8])> {
        check_path(path)?;
        let (parent, name) = split_last(path);
        if !self.is_directory(parent) {
            return Err(corrupt("an entry has no directory"));
        }
        self.touched.insert(parent.to_vec());
        Ok((tree.node(parent)?, name))
    }
}

/// Makes way if the source has something else under the name of the target's own `lost+found`.
fn remove_lost_and_found(parent: &Node, path: &[u8]) -> io::Result<()> {
    if path == LOST_AND_FOUND.as_bytes() {
        disk::remove_tree(parent.fd.as_fd(), LOST_AND_FOUND.as_ref())?;
    }
    Ok(())
}

impl OpenFile {
    /// Checks that `blocks` are adjacent, follow those before, and lie in the file. Returns their range.
    pub fn range_of(&self, blocks: &[Block]) -> io::Result<Range<u64>> {
        let start = blocks.first().map_or(0, |block| block.offset);
        let end = blocks.last().map_or(0, Block::end);
        let is_adjacent = blocks
            .array_windows()
            .all(|[block, next]| block.end() == next.offset);
        let is_in_order = self.new.last().is_none_or(|last| last.end() <= start);
        if !is_adjacent || !is_in_order || end > self.attributes.size || end - start > CHUNK {
            return Err(corrupt("data has an invalid range"));
        }
        Ok(start..end)
    }

    pub fn write(&mut self, range: Range<u64>, blocks: Vec<Block>, bytes: &[u8]) -> io::Result<()> {
        self.file.write_all_at(bytes, range.start)?;
        if range.end - range.start == CHUNK {
            // This advice starts the writeback, which leaves less for the sync at the end.
            let _ = fs::fadvise(
                &self.file,
                range.start,
                NonZero::new(CHUNK),
                Advice::DontNeed,
            );
        }
        self.forget(&range);
        self.new.extend(blocks);
        self.written.push(range);
        Ok(())
    }

    pub fn punch_hole(&mut self, block: Block) -> io::Result<()> {
        let range = block.offset..block.end().min(self.attributes.size);
        if range.is_empty() || range.end - range.start > CHUNK {
            return Err(corrupt("a hole has an invalid range"));
        }
        self.forget(&range);
        let flags = FallocateFlags::PUNCH_HOLE | FallocateFlags::KEEP_SIZE;
        match fs::fallocate(&self.file, flags, block.offset, block.length.into()) {
            Err(error) if error.kind() == ErrorKind::Unsupported => self
                .file
                .write_all_at(&vec![0; (range.end - range.start) as usize], range.start),
            other => Ok(other?),
        }
    }

    fn forget(&mut self, range: &Range<u64>) {
        let replaced = starting_in(&self.old, range);
        for block in &mut self.old[replaced] {
            block.length = 0;
        }
    }
}
