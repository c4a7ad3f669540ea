//! The message header and the numbers of RFC 1035 and RFC 6891.

/// Length of the header.
pub(crate) const HEADER: usize = 12;

pub(crate) mod qtype {
    pub const A: u16 = 1;
    pub const CNAME: u16 = 5;
    pub const SOA: u16 = 6;
    pub const PTR: u16 = 12;
    pub const AAAA: u16 = 28;
    pub const SRV: u16 = 33;
    pub const OPT: u16 = 41;
    pub const ANY: u16 = 255;
}

pub(crate) mod rcode {
    pub const NOERROR: u8 = 0;
    pub const FORMERR: u8 = 1;
    pub const SERVFAIL: u8 = 2;
    pub const NXDOMAIN: u8 = 3;
    pub const NOTIMP: u8 = 4;
    pub const REFUSED: u8 = 5;
    /// Needs EDNS: the upper bits are in the OPT record.
    pub const BADVERS: u8 = 16;
}

pub(super) const QR: u8 = 0x80;
pub(super) const OPCODE: u8 = 0x78;
pub(super) const TC: u8 = 0x02;
pub(super) const RD: u8 = 0x01;
pub(super) const RA: u8 = 0x80;
pub(super) const AD: u8 = 0x20;
pub(super) const CD: u8 = 0x10;

/// Our OPT record: root name, type 41, a UDP payload size of 1232 bytes (which arrives unfragmented everywhere), extended
/// rcode 0, version 0, no flags, no options.
pub(super) const OUR_OPT: [u8; 11] = [0, 0, 41, 0x04, 0xd0, 0, 0, 0, 0, 0, 0];

/// Returns the rcode of a message of at least [`HEADER`] bytes, without the upper bits from EDNS.
pub(crate) fn reply_code(message: &[u8]) -> u8 {
    message[3] & 0x0f
}

pub(super) fn u16_at(bytes: &[u8], at: usize) -> Option<u16> {
    let pair = bytes.get(at..at + 2)?;
    Some(u16::from_be_bytes([pair[0], pair[1]]))
}
