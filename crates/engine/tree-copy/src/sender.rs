//! Compares the source with what the earlier passes have sent, and sends the differences.

use std::collections::{HashMap, HashSet, VecDeque};
use std::io::{self, BufWriter, Write};
use std::path::Path;
use std::time::Duration;
use std::{mem, thread};

use crate::blocks::{Block, Hash, PAGE, block_size, chain, hash_of};
use crate::node::{Kind, Node};
use crate::scan::scan;
use crate::stamp::{CLOCK_TICK, Stamp, write_back};
use crate::ticker::{Ticker, while_ticking};
use crate::tree::{MARKER, Tree, is_below};
use crate::wire::{Message, write_version};

/// The source's side of a copy.
pub struct Sender {
    tree: Tree,
    /// The first pass chooses it.
    block_size: Option<u64>,
    /// The receiver's entries, sorted by path.
    sent: Vec<Sent>,
    has_ended: bool,
}

struct Sent {
    path: Vec<u8>,
    form: Form,
    stamp: Stamp,
    is_settled: bool,
    /// The hash of the kind and the attributes, or of a hard link's original path.
    metadata: Hash,
    blocks: Vec<Block>,
}

/// What an entry cannot change without being created again.
#[derive(PartialEq)]
enum Form {
    /// The first name of an inode.
    Original(Kind),
    /// A further name, with the path of the first.
    Link(Vec<u8>),
}

impl Sender {
    /// Opens a directory or a regular file. It follows links in `path` itself only.
    pub fn open(path: &Path) -> io::Result<Self> {
        let tree = Tree::open(path)?;
        if tree.node(MARKER.as_bytes()).is_ok() {
            return Err(tree.at(MARKER.as_bytes(), incomplete_source()));
        }
        Ok(Self {
            tree,
            block_size: None,
            sent: Vec::new(),
            has_ended: false,
        })
    }

    /// Sends one pass and flushes `out`. The first pass sends all, and later ones only the differences.
    ///
    /// `is_last` says that nobody writes any more: the pass fails if the tree changes during it. An error is also sent in the
    /// stream, so that the receiver fails with the same text. No pass can follow an error or the last pass.
    pub fn pass(&mut self, out: &mut dyn Write, is_last: bool) -> io::Result<()> {
        let mut out = Output {
            stream: BufWriter::with_capacity(128 << 10, out),
            ticker: Ticker::new(),
        };
        let result = self.send_pass(&mut out, is_last);
        self.has_ended = is_last || result.is_err();
        if let Err(error) = &result {
            // The stream itself may be what has failed.
            let _ = out.send_now(&Message::Error(error.to_string()));
        }
        result
    }

    fn send_pass(&mut self, out: &mut Output, is_last: bool) -> io::Result<()> {
        write_version(&mut out.stream)?;
        if self.has_ended {
            return Err(io::Error::other("the copy has already ended"));
        }
        // An editor replaces a file instead of writing to it.
        if self.tree.is_file()
            && let Ok(tree) = Tree::open(&self.tree.path)
            && tree.is_file()
        {
            self.tree = tree;
        }
        // Changes from now on get another ctime than those before this call.
        thread::sleep(CLOCK_TICK);
        let tree = &self.tree;
        let block_size = match self.block_size {
            Some(size) => size,
            None => *self.block_size.insert(send_start(tree, out)?),
        };
        let horizon = if is_last {
            Duration::ZERO
        } else {
            out.wait_for(|| write_back(tree))?
        };
        let old = mem::take(&mut self.sent).into();
        let mut pass = Pass {
            out,
            block_size,
            horizon,
            old,
            new: Vec::new(),
            originals: HashMap::new(),
        };
        tree.walk(|path, node| pass.visit(path, node))?;
        while let Some(gone) = pass.old.pop_front() {
            pass.remove(gone)?;
        }
        self.sent = pass.new;
        let digest = is_last
            .then(|| out.wait_for(|| self.final_digest()))
            .transpose()?;
        out.send_now(&Message::End { digest })
    }

    /// Returns the digest of what was sent, or fails if the tree has changed since.
    fn final_digest(&self) -> io::Result<Hash> {
        let changed =
            || io::Error::other("changed during the last pass: stop whatever writes to it");
        let mut digest = Hash::default();
        let mut entries = self.sent.iter();
        self.tree.walk(|path, node| {
            let is_same = |sent: &&Sent| sent.path == path && sent.stamp == Stamp::of(node);
            let sent = entries.next().filter(is_same).ok_or_else(changed)?;
            digest = chain(digest, path, sent.metadata, &sent.blocks)?;
            Ok(())
        })?;
        if let Some(gone) = entries.next() {
            return Err(self.tree.at(&gone.path, changed()));
        }
        if Tree::open(&self.tree.path)?.root.identity() != self.tree.root.identity() {
            let replaced = io::Error::other("was replaced during the copy");
            return Err(self.tree.at(b"", replaced));
        }
        Ok(digest)
    }
}

/// Measures the tree and announces it. Returns the block size.
fn send_start(tree: &Tree, out: &mut Output) -> io::Result<u64> {
    let mut total = 0_u64;
    let mut needed = 0_u64;
    let mut counted = HashSet::new();
    let count = |_: &[u8], node: &Node| {
        if !node.has_other_names() || counted.insert(node.identity()) {
            let data = node
                .size()
                .min((node.stat.st_blocks as u64).saturating_mul(512));
            let stored = if node.file_type().is_dir() {
                PAGE
            } else {
                data.next_multiple_of(PAGE)
            };
            total = total.saturating_add(data);
            needed = needed.saturating_add(stored);
        }
        Ok(())
    };
    out.wait_for(|| tree.walk(count))?;
    out.send_now(&Message::Start {
        is_file: tree.is_file(),
        total,
        needed,
    })?;
    Ok(block_size(total))
}

fn incomplete_source() -> io::Error {
    io::Error::other("the source is itself an incomplete copy")
}

/// Merges a walk with the entries of the pass before.
struct Pass<'a, 'b> {
    out: &'a mut Output<'b>,
    block_size: u64,
    horizon: Duration,
    old: VecDeque<Sent>,
    new: Vec<Sent>,
    /// For each inode with several names, the index in `new` of the first, and whether the receiver has kept its inode.
    originals: HashMap<(u64, u64), (usize, bool)>,
}

impl Pass<'_, '_> {
    fn visit(&mut self, path: &[u8], node: &Node) -> io::Result<()> {
        if path == MARKER.as_bytes() {
            return Err(incomplete_source());
        }
        self.out.keep_alive()?;
        while let Some(gone) = self.old.pop_front_if(|old| old.path.as_slice() < path) {
            self.remove(gone)?;
        }
        let old = self.old.pop_front_if(|old| old.path == path);
        let sent = match self.originals.get(&node.identity()) {
            Some(&(index, is_kept)) if node.has_other_names() => {
                self.send_link(path, node, old, index, is_kept)?
            }
            _ => {
                let (sent, is_kept) = self.send_original(path, node, old)?;
                if node.has_other_names() {
                    self.originals
                        .insert(node.identity(), (self.new.len(), is_kept));
                }
                sent
            }
        };
        self.new.push(sent);
        Ok(())
    }

    fn send_link(
        &mut self,
        path: &[u8],
        node: &Node,
        old: Option<Sent>,
        index: usize,
        is_kept: bool,
    ) -> io::Result<Sent> {
        let original = self.new[index].path.clone();
        let metadata = hash_of(&original)?;
        let form = Form::Link(original.clone());
        if self
            .keep_if(old, |old| is_kept && old.form == form)?
            .is_none()
        {
            Message::Link {
                path: path.to_vec(),
                original,
            }
            .write(&mut self.out.stream)?;
        }
        Ok(Sent {
            path: path.to_vec(),
            form,
            stamp: Stamp::of(node),
            is_settled: false,
            metadata,
            blocks: Vec::new(),
        })
    }

    /// Also returns whether the receiver keeps the inode that it has.
    fn send_original(
        &mut self,
        path: &[u8],
        node: &Node,
        mut old: Option<Sent>,
    ) -> io::Result<(Sent, bool)> {
        let stamp = Stamp::of(node);
        if let Some(unchanged) = old.take_if(|old| old.is_settled && old.stamp == stamp) {
            return Ok((unchanged, true));
        }
        let kind = node.kind()?;
        let attributes = node.attributes()?;
        let metadata = hash_of(&(&kind, &attributes))?;
        let form = Form::Original(kind.clone());
        let old = self.keep_if(old, |old| old.form == form)?;
        let is_kept = old.is_some();
        Message::Entry {
            path: path.to_vec(),
            kind,
            attributes,
        }
        .write(&mut self.out.stream)?;
        let mut blocks = old.map(|old| old.blocks).unwrap_or_default();
        if node.file_type().is_file() {
            blocks = scan(node, self.block_size, blocks, |bytes| {
                self.out.send_bytes(bytes)
            })?;
        }
        let is_settled = stamp.is_settled(self.horizon);
        Ok((
            Sent {
                path: path.to_vec(),
                form,
                stamp,
                is_settled,
                metadata,
                blocks,
            },
            is_kept,
        ))
    }

    /// Returns the old entry if it fits, and otherwise removes it.
    fn keep_if(
        &mut self,
        old: Option<Sent>,
        fits: impl Fn(&Sent) -> bool,
    ) -> io::Result<Option<Sent>> {
        match old {
            Some(old) if !fits(&old) => self.remove(old).map(|()| None),
            other => Ok(other),
        }
    }

    fn remove(&mut self, gone: Sent) -> io::Result<()> {
        while self
            .old
            .pop_front_if(|old| is_below(&old.path, &gone.path))
            .is_some()
        {}
        Message::Remove { path: gone.path }.write(&mut self.out.stream)
    }
}

/// The stream, which gets a message at least twice a second.
struct Output<'a> {
    stream: BufWriter<&'a mut dyn Write>,
    ticker: Ticker,
}

impl Output<'_> {
    fn send_now(&mut self, message: &Message) -> io::Result<()> {
        message.write(&mut self.stream)?;
        self.stream.flush()
    }

    fn send_bytes(&mut self, messages: &[u8]) -> io::Result<()> {
        self.stream.write_all(messages)?;
        self.keep_alive()
    }

    fn keep_alive(&mut self) -> io::Result<()> {
        if self.ticker.is_due() {
            self.send_now(&Message::Idle)?;
        }
        Ok(())
    }

    fn wait_for<T: Send>(&mut self, work: impl FnOnce() -> io::Result<T> + Send) -> io::Result<T> {
        let mut sent = self.stream.flush();
        let tick = || {
            if sent.is_ok() {
                sent = self.send_now(&Message::Idle);
            }
        };
        let result = while_ticking(tick, work);
        sent.and(result)
    }
}
