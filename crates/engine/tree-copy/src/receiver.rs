//! Reads passes from the stream, and syncs and verifies each.

use std::io::{self, BufRead, ErrorKind, Read};
use std::path::Path;

use crate::blocks::Hash;
use crate::replica::{OpenFile, Replica};
use crate::target::Target;
use crate::ticker::{Ticker, while_ticking};
use crate::tree::Tree;
use crate::verify::{check_tree, read_back};
use crate::wire::{Message, corrupt, read_version};

/// The free space that has to be left after the first pass.
const RESERVE: u64 = 16 << 20;

/// How far a pass has come.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Progress {
    /// The bytes of files' contents that this pass has received.
    pub bytes: u64,
    /// The data in the tree at the start of the first pass. Later passes repeat it.
    pub total: u64,
}

/// The target's side of a copy.
///
/// Dropping it before the last pass has succeeded removes what it has written, and the directory only if it has created it.
pub struct Receiver {
    target: Target,
    replica: Replica,
    /// The first pass announces it.
    total: Option<u64>,
    has_ended: bool,
}

impl Receiver {
    /// Takes a path that [is vacant](crate::is_vacant), and creates it and its parents if it is missing.
    ///
    /// A path with data is refused with [`ErrorKind::AlreadyExists`], and that of another receiver with [`ErrorKind::ResourceBusy`].
    pub fn open(path: &Path) -> io::Result<Self> {
        Ok(Self {
            target: Target::claim(path)?,
            replica: Replica::default(),
            total: None,
            has_ended: false,
        })
    }

    /// Reads exactly one pass, and calls `progress` about twice a second unless a read of `input` blocks.
    ///
    /// Returns whether that was the last pass: then the tree is verified, synced, and no longer marked as incomplete. No pass
    /// can follow an error or the last pass.
    pub fn pass(
        &mut self,
        input: &mut dyn BufRead,
        progress: &mut dyn FnMut(Progress),
    ) -> io::Result<bool> {
        if self.has_ended {
            return Err(io::Error::other("the copy has already ended"));
        }
        self.has_ended = true;
        let state = Progress {
            bytes: 0,
            total: self.total.unwrap_or(0),
        };
        let mut input = Input {
            stream: input,
            callback: progress,
            state,
            ticker: Ticker::new(),
        };
        read_version(&mut input)?;
        if self.total.is_none() {
            self.start(&mut input)?;
        }
        let digest = self.apply_changes(&mut input)?;
        while_ticking(|| input.report(), || self.finish(digest))?;
        input.report();
        self.has_ended = digest.is_some();
        Ok(digest.is_some())
    }

    fn start(&mut self, input: &mut Input) -> io::Result<()> {
        let Message::Start {
            is_file,
            total,
            needed,
        } = input.next_message()?
        else {
            return Err(corrupt("the first pass is missing"));
        };
        self.target
            .set_type(is_file)
            .map_err(|error| self.target.tree().at(b"", error))?;
        let tree = self.target.tree();
        check_space(tree, needed).map_err(|error| tree.at(b"", error))?;
        self.total = Some(total);
        input.state.total = total;
        input.report();
        Ok(())
    }

    /// Returns the digest that ends the last pass.
    fn apply_changes(&mut self, input: &mut Input) -> io::Result<Option<Hash>> {
        let tree = self.target.tree();
        let replica = &mut self.replica;
        let mut buffer = Vec::new();
        let mut message = input.next_message()?;
        loop {
            match message {
                Message::End { digest } => return Ok(digest),
                Message::Entry {
                    path,
                    kind,
                    attributes,
                } => {
                    let at = |error| tree.at(&path, error);
                    if let Some(mut file) =
                        replica.put(tree, &path, &kind, attributes).map_err(at)?
                    {
                        message = receive_content(tree, &mut file, input, &mut buffer)?;
                        replica.close(file).map_err(at)?;
                        continue;
                    }
                }
                Message::Link { path, original } => {
                    replica
                        .link(tree, &path, &original)
                        .map_err(|error| tree.at(&path, error))?;
                }
                Message::Remove { path } => {
                    let result = if replica.is_directory(&path) {
                        while_ticking(|| input.report(), || replica.remove(tree, &path))
                    } else {
                        replica.remove(tree, &path)
                    };
                    result.map_err(|error| tree.at(&path, error))?;
                }
                _ => return Err(corrupt("a message is out of place")),
            }
            message = input.next_message()?;
        }
    }

    fn finish(&mut self, digest: Option<Hash>) -> io::Result<()> {
        let tree = self.target.tree();
        self.replica.finish_directories(tree, digest.is_some())?;
        disk::sync_file_system(Path::new(&tree.root.proc_path()))
            .map_err(|error| tree.at(b"", error))?;
        read_back(tree, &self.replica)?;
        self.replica.written = Vec::new();
        let Some(digest) = digest else { return Ok(()) };
        check_tree(tree, &self.replica, digest)?;
        let root = self
            .replica
            .entries
            .get(&b""[..])
            .and_then(|root| root.attributes.as_ref());
        let root = root.ok_or_else(|| corrupt("the root is missing"))?;
        self.target
            .commit(root)
            .map_err(|error| self.target.tree().at(b"", error))
    }
}

/// Applies holes and data to `file`, and returns the message that follows them.
fn receive_content(
    tree: &Tree,
    file: &mut OpenFile,
    input: &mut Input,
    buffer: &mut Vec<u8>,
) -> io::Result<Message> {
    loop {
        let result = match input.next_message()? {
            Message::Hole(block) => file.punch_hole(block),
            Message::Data(blocks) => {
                let range = file.range_of(&blocks)?;
                buffer.resize((range.end - range.start) as usize, 0);
                input.read_exact(buffer)?;
                input.state.bytes += range.end - range.start;
                file.write(range, blocks, buffer)
            }
            other => return Ok(other),
        };
        result.map_err(|error| tree.at(&file.path, error))?;
    }
}

fn check_space(tree: &Tree, needed: u64) -> io::Result<()> {
    let status = rustix::fs::fstatvfs(&tree.root.fd)?;
    let free = status.f_bavail.saturating_mul(status.f_frsize);
    let needed = needed.saturating_add(RESERVE);
    // A file system without a limit reports no blocks at all.
    if status.f_blocks > 0 && free < needed {
        let text = format!(
            "not enough space: the copy needs {} MiB, but only {} MiB are free",
            needed.div_ceil(1 << 20),
            free >> 20
        );
        return Err(io::Error::new(ErrorKind::StorageFull, text));
    }
    Ok(())
}

/// The stream, which reports progress while it is read. Its end is an error.
struct Input<'a> {
    stream: &'a mut dyn BufRead,
    callback: &'a mut dyn FnMut(Progress),
    state: Progress,
    ticker: Ticker,
}

impl Input<'_> {
    fn report(&mut self) {
        (self.callback)(self.state);
    }

    fn next_message(&mut self) -> io::Result<Message> {
        loop {
            match Message::read(self)? {
                Message::Idle => {}
                Message::Error(text) => return Err(io::Error::other(text)),
                other => return Ok(other),
            }
        }
    }
}

impl Read for Input<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let length = self.stream.read(buffer)?;
        if length == 0 && !buffer.is_empty() {
            return Err(io::Error::new(
                ErrorKind::UnexpectedEof,
                "the stream ended before the copy was complete",
            ));
        }
        if self.ticker.is_due() {
            self.report();
        }
        Ok(length)
    }
}
