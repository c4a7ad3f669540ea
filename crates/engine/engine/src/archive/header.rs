//! Reads the headers of a tar's entries: ustar, PAX and GNU, with their sparse files.
//!
//! It reads what Go's `archive/tar` reads, because that decides which images work with Docker. The
//! crate `tar` splits PAX records at each newline, and does not know PAX sparse files.

use std::io::{self, Read};

pub(super) const BLOCK: u64 = 512;
/// Limit for the headers, long names, attributes and sparse map of one entry, which are kept in memory.
const METADATA_LIMIT: u64 = 4 << 20;

type Block = [u8; BLOCK as usize];

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Kind {
    File,
    HardLink,
    Symlink,
    CharDevice,
    BlockDevice,
    Folder,
    Fifo,
}

#[derive(Debug)]
pub(super) struct Header {
    pub kind: Kind,
    pub name: Vec<u8>,
    /// Target of a link.
    pub target: Vec<u8>,
    pub mode: u32,
    pub owner: (u32, u32),
    /// Seconds since 1970, or 0 for an earlier time.
    pub mtime: i64,
    pub device: (u32, u32),
    pub xattrs: Vec<(String, Vec<u8>)>,
    /// Length of the file.
    pub size: u64,
    /// Bytes that follow in the archive, without padding. A sparse file has fewer than `size`.
    pub stored: u64,
    /// Offset and length of each part of a sparse file that is not a hole.
    pub parts: Option<Vec<(u64, u64)>>,
}

/// Reads the next entry up to its data. `None` at the end of the archive, which may lack its end mark.
pub(super) fn read(stream: &mut impl Read) -> io::Result<Option<Header>> {
    let mut stream = stream.take(METADATA_LIMIT);
    match read_headers(&mut stream) {
        _ if stream.limit() == 0 => Err(invalid("archive entry has too much metadata")),
        result => result,
    }
}

/// Skips the padding after `length` bytes of data. An archive may end without it.
pub(super) fn skip_padding(stream: &mut impl Read, length: u64) -> io::Result<()> {
    let padding = (BLOCK - length % BLOCK) % BLOCK;
    io::copy(&mut stream.take(padding), &mut io::sink()).map(drop)
}

fn read_headers(stream: &mut impl Read) -> io::Result<Option<Header>> {
    let (mut pax, mut long_name, mut long_target) = (Vec::new(), None, None);
    let block = loop {
        let Some(block) = read_block(stream)? else {
            return Ok(None);
        };
        if is_zero(&block) {
            // Otherwise the entries after it would be missing without an error.
            return match read_block(stream) {
                Ok(Some(next)) if !is_zero(&next) => Err(invalid("entries follow the end mark")),
                Err(error) if error.kind() != io::ErrorKind::UnexpectedEof => Err(error),
                _ => Ok(None),
            };
        }
        check_sum(&block)?;
        let mut data = || {
            let (length, mut data) = (unsigned(&block[124..136])?, Vec::new());
            if stream.take(length).read_to_end(&mut data)? as u64 != length {
                return Err(io::ErrorKind::UnexpectedEof.into());
            }
            skip_padding(stream, length).map(|()| data)
        };
        match block[156] {
            b'x' => pax = data()?,
            b'L' => long_name = Some(text(&data()?)),
            b'K' => long_target = Some(text(&data()?)),
            // Settings for all entries, which Docker ignores too, and the archive's label.
            b'g' | b'V' => drop(data()?),
            _ => break block,
        }
    };
    let pax = Pax::parse(&pax)?;
    let named = |key| pax.get(key).map(<[u8]>::to_vec);
    let name = named("GNU.sparse.name").or_else(|| named("path"));
    let name = long_name.or(name).unwrap_or_else(|| short_name(&block));
    let target = long_target.or_else(|| named("linkpath"));
    let kind = kind(block[156], &name)?;
    let field = |key: &str, field: &[u8]| pax.get(key).map_or_else(|| unsigned(field), decimal);
    let small = |number: io::Result<u64>| {
        u32::try_from(number?).map_err(|_| invalid("a number in a header is out of range"))
    };
    let size = match kind {
        Kind::File => field("size", &block[124..136])?,
        _ => 0,
    };
    let mut header = Header {
        kind,
        name,
        target: target.unwrap_or_else(|| text(&block[157..257])),
        mode: small(unsigned(&block[100..108]))?,
        owner: (
            small(field("uid", &block[108..116]))?,
            small(field("gid", &block[116..124]))?,
        ),
        mtime: mtime(&pax, &block),
        device: match kind {
            Kind::CharDevice | Kind::BlockDevice => (
                small(field("SCHILY.devmajor", &block[329..337]))?,
                small(field("SCHILY.devminor", &block[337..345]))?,
            ),
            _ => (0, 0),
        },
        xattrs: pax.xattrs(),
        size,
        stored: size,
        parts: None,
    };
    if kind == Kind::File {
        read_sparse_map(stream, &block, &pax, &mut header)?;
    }
    Ok(Some(header))
}

fn kind(flag: u8, name: &[u8]) -> io::Result<Kind> {
    Ok(match flag {
        // Old writers have no entry type for folders, and mark them by a slash.
        0 | b'0' if name.ends_with(b"/") => Kind::Folder,
        0 | b'0' | b'7' | b'S' => Kind::File,
        b'1' => Kind::HardLink,
        b'2' => Kind::Symlink,
        b'3' => Kind::CharDevice,
        b'4' => Kind::BlockDevice,
        b'5' => Kind::Folder,
        b'6' => Kind::Fifo,
        other => {
            let name = String::from_utf8_lossy(name);
            let other = char::from(other);
            return Err(invalid(format!(
                "{name:.300}: unhandled tar header type {other:?}"
            )));
        }
    })
}

/// The name in the block itself. Only ustar has a prefix; GNU keeps other fields there.
fn short_name(block: &Block) -> Vec<u8> {
    let end = if &block[508..] == b"tar\0" { 476 } else { 500 };
    let (prefix, name) = (text(&block[345..end]), text(&block[..100]));
    if &block[257..263] != b"ustar\0" || prefix.is_empty() {
        return name;
    }
    [prefix, name].join(&b'/')
}

fn mtime(pax: &Pax<'_>, block: &Block) -> i64 {
    let seconds = pax
        .get("mtime")
        .and_then(|time| time.split(|b| *b == b'.').next());
    let seconds = seconds.map_or_else(|| unsigned(&block[136..148]), decimal);
    seconds.ok().and_then(|s| s.try_into().ok()).unwrap_or(0)
}

/// Fills in `parts`, `size` and `stored` if the entry is a sparse file in one of GNU's four formats.
fn read_sparse_map(
    stream: &mut impl Read,
    block: &Block,
    pax: &Pax<'_>,
    header: &mut Header,
) -> io::Result<()> {
    let size = pax
        .get("GNU.sparse.size")
        .or(pax.get("GNU.sparse.realsize"));
    let (size, numbers) = match (size, pax.get("GNU.sparse.major")) {
        _ if block[156] == b'S' => (unsigned(&block[483..495])?, old_map(stream, block)?),
        (None, None) => return Ok(()),
        (Some(size), Some(b"1")) => (decimal(size)?, map_in_data(stream, &mut header.stored)?),
        (Some(size), None | Some(b"0")) => {
            let keys: [&[u8]; 3] = [
                b"GNU.sparse.map",
                b"GNU.sparse.offset",
                b"GNU.sparse.numbytes",
            ];
            let records = pax
                .0
                .iter()
                .filter(|(key, value)| keys.contains(key) && !value.is_empty());
            let numbers = records.flat_map(|(_, value)| value.split(|b| *b == b','));
            (
                decimal(size)?,
                numbers.map(decimal).collect::<io::Result<_>>()?,
            )
        }
        _ => return Err(invalid("unknown format of a sparse file")),
    };
    let (parts, odd) = numbers.as_chunks();
    let (mut end, mut total) = (0, 0);
    for &[offset, length] in parts {
        let next = offset.checked_add(length);
        end = next
            .filter(|next| offset >= end && *next <= size)
            .ok_or_else(invalid_map)?;
        total += length;
    }
    if total != header.stored || !odd.is_empty() {
        return Err(invalid_map());
    }
    header.size = size;
    header.parts = Some(
        parts
            .iter()
            .map(|&[offset, length]| (offset, length))
            .collect(),
    );
    Ok(())
}

/// The map in the header's block and in further blocks.
fn old_map(stream: &mut impl Read, block: &Block) -> io::Result<Vec<u64>> {
    let mut numbers = Vec::new();
    let (mut block, mut fields) = (*block, 386..482);
    loop {
        let used = block[fields.clone()]
            .chunks(12)
            .take_while(|field| field[0] != 0);
        for field in used {
            numbers.push(unsigned(field)?);
        }
        if block[fields.end] == 0 {
            return Ok(numbers);
        }
        (block, fields) = (read_block(stream)?.ok_or_else(invalid_map)?, 0..504);
    }
}

/// The map at the start of the data: lines with the number of parts, then their offsets and lengths.
fn map_in_data(stream: &mut impl Read, stored: &mut u64) -> io::Result<Vec<u64>> {
    let (mut numbers, mut line) = (Vec::new(), Vec::new());
    loop {
        *stored = stored.checked_sub(BLOCK).ok_or_else(invalid_map)?;
        for byte in read_block(stream)?.ok_or_else(invalid_map)? {
            if byte != b'\n' {
                line.push(byte);
                continue;
            }
            numbers.push(decimal(&std::mem::take(&mut line))?);
            if numbers.len() as u64 > numbers[0].saturating_mul(2) {
                return Ok(numbers.split_off(1));
            }
        }
    }
}

/// The keys and values of an extended header, in their order.
struct Pax<'a>(Vec<(&'a [u8], &'a [u8])>);

impl<'a> Pax<'a> {
    /// Each record is `LENGTH KEY=VALUE\n`. The value may have any bytes.
    fn parse(mut rest: &'a [u8]) -> io::Result<Self> {
        let record = |rest: &'a [u8]| {
            let space = rest.iter().position(|b| *b == b' ')?;
            let length = usize::try_from(decimal(&rest[..space]).ok()?).ok()?;
            let pair = rest.get(space + 1..length)?.strip_suffix(b"\n")?;
            let (key, value) = pair.split_at(pair.iter().position(|b| *b == b'=')?);
            Some(((key, &value[1..]), &rest[length..]))
        };
        let mut records = Vec::new();
        while !is_zero(rest) {
            let (pair, next) = record(rest).ok_or_else(|| invalid("invalid PAX record"))?;
            records.push(pair);
            rest = next;
        }
        Ok(Self(records))
    }

    /// The last value of a key, unless it is empty.
    fn get(&self, wanted: &str) -> Option<&'a [u8]> {
        let (_, value) = self.0.iter().rfind(|(key, _)| *key == wanted.as_bytes())?;
        Some(*value).filter(|value| !value.is_empty())
    }

    fn xattrs(&self) -> Vec<(String, Vec<u8>)> {
        let xattr = |(key, value): &(&[u8], &[u8])| {
            let key = str::from_utf8(key.strip_prefix(b"SCHILY.xattr.")?).ok()?;
            Some((key.to_owned(), value.to_vec()))
        };
        self.0.iter().filter_map(xattr).collect()
    }
}

/// `None` if the stream ends before the block.
fn read_block(stream: &mut impl Read) -> io::Result<Option<Block>> {
    let mut block = [0; BLOCK as usize];
    match io::copy(&mut stream.take(BLOCK), &mut &mut block[..])? {
        0 => Ok(None),
        BLOCK => Ok(Some(block)),
        _ => Err(io::Error::new(
            io::ErrorKind::UnexpectedEof,
            "unexpected EOF",
        )),
    }
}

/// Some old writers added the bytes up as signed numbers.
fn check_sum(block: &Block) -> io::Result<()> {
    let bytes = || block[..148].iter().chain(&[b' '; 8]).chain(&block[156..]);
    let sum = unsigned(&block[148..156]).ok().map(u64::cast_signed);
    if sum == Some(bytes().map(|b| i64::from(*b)).sum())
        || sum == Some(bytes().map(|b| i64::from(b.cast_signed())).sum())
    {
        return Ok(());
    }
    Err(invalid("invalid tar header"))
}

/// Reads a field in octal or, with its top bit set, in binary. A blank field is zero.
fn unsigned(field: &[u8]) -> io::Result<u64> {
    let number = match field {
        [0x80, rest @ ..] => rest.iter().try_fold(0_u64, |sum, byte| {
            Some(sum.checked_mul(256)? | u64::from(*byte))
        }),
        _ => {
            let mut words = field.split(|b| matches!(b, 0 | b' '));
            let digits = words.find(|word| !word.is_empty()).unwrap_or(b"0");
            str::from_utf8(digits)
                .ok()
                .and_then(|d| u64::from_str_radix(d, 8).ok())
        }
    };
    number.ok_or_else(|| invalid("invalid number in a tar header"))
}

fn decimal(digits: &[u8]) -> io::Result<u64> {
    let number = str::from_utf8(digits).ok().and_then(|d| d.parse().ok());
    number.ok_or_else(|| invalid("invalid number in a PAX record"))
}

/// A field up to its first zero byte.
fn text(field: &[u8]) -> Vec<u8> {
    field.split(|b| *b == 0).next().unwrap_or_default().to_vec()
}

fn is_zero(bytes: &[u8]) -> bool {
    bytes.iter().all(|b| *b == 0)
}

fn invalid_map() -> io::Error {
    invalid("invalid map of a sparse file")
}

fn invalid(text: impl Into<String>) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, text.into())
}
