//! Buffers for handling datagrams: one set per thread instead of one per sandbox.

use std::cell::RefCell;

use crate::batch::ReplyBatch;

pub(crate) struct Scratch {
    /// Receive buffer, large enough for any datagram.
    pub datagram: Vec<u8>,
    /// The response being written.
    pub response: Vec<u8>,
    /// The question as sent to upstreams.
    pub question: Vec<u8>,
    pub replies: ReplyBatch,
}

pub(crate) fn with_scratch<R>(f: impl FnOnce(&mut Scratch) -> R) -> R {
    thread_local!(static SCRATCH: RefCell<Scratch> = RefCell::new(Scratch {
        datagram: vec![0; 65_535],
        response: Vec::new(),
        question: Vec::new(),
        replies: ReplyBatch::default(),
    }));
    SCRATCH.with_borrow_mut(f)
}
