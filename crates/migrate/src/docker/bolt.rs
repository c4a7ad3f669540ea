//! Reads a Bolt database, in which Docker and containerd keep their records: a B+ tree of nested buckets.
//!
//! Source: the page layout of `go.etcd.io/bbolt`, format 2.

use std::collections::BTreeMap;
use std::path::Path;

use encodings::fnv;
use engine_types::Result;

use super::files;

const MAGIC: u64 = 0xed0c_daed;
const PAGE_HEADER: usize = 16;
const ELEMENT: usize = 16;
const BRANCH: u64 = 1;
const LEAF: u64 = 2;
/// Levels of pages and buckets together.
const MAX_DEPTH: u32 = 64;

#[derive(Debug, Default)]
pub struct Bucket {
    pub values: BTreeMap<String, Vec<u8>>,
    pub buckets: BTreeMap<String, Bucket>,
}

impl Bucket {
    /// The bucket at this path in a file. Empty if either is missing.
    pub fn read(file: &Path, path: &[&str]) -> Result<Self> {
        let Some(bytes) = files::read(file)?.filter(|bytes| !bytes.is_empty()) else {
            return Ok(Self::default());
        };
        let root = parse(&bytes).ok_or_else(|| files::failed(file, "not a valid Bolt database"))?;
        let enter =
            |mut bucket: Self, name: &&str| bucket.buckets.remove(*name).unwrap_or_default();
        Ok(path.iter().fold(root, enter))
    }
}

fn number(bytes: &[u8], at: usize, length: usize) -> Option<u64> {
    let bytes = bytes.get(at..)?.get(..length)?;
    Some(
        bytes
            .iter()
            .rev()
            .fold(0, |n, byte| n << 8 | u64::from(*byte)),
    )
}

fn size(bytes: &[u8], at: usize, length: usize) -> Option<usize> {
    number(bytes, at, length)?.try_into().ok()
}

pub fn parse(file: &[u8]) -> Option<Bucket> {
    let page_size = size(file, PAGE_HEADER + 8, 4)?;
    // Two pages describe the tree. The newer one counts, unless a crash has torn it.
    let meta = |at: usize| {
        let meta = file.get(at.checked_add(PAGE_HEADER)?..)?;
        let checksum = fnv::hash64(meta.get(..56)?.iter().copied());
        (number(meta, 0, 4)? == MAGIC && number(meta, 56, 8)? == checksum).then_some(())?;
        Some((number(meta, 48, 8)?, size(meta, 16, 8)?))
    };
    let (_transaction, root) = meta(0).max(meta(page_size))?;
    let mut reader = Reader {
        file,
        page_size,
        budget: file.len(),
    };
    let mut bucket = Bucket::default();
    reader.add(reader.page(root)?, &mut bucket, MAX_DEPTH)?;
    Some(bucket)
}

struct Reader<'a> {
    file: &'a [u8],
    page_size: usize,
    /// Bytes that may still be read. Only pages that refer to each other use it up.
    budget: usize,
}

impl<'a> Reader<'a> {
    fn page(&self, id: usize) -> Option<&'a [u8]> {
        self.file.get(id.checked_mul(self.page_size)?..)
    }

    fn add(&mut self, page: &'a [u8], bucket: &mut Bucket, depth: u32) -> Option<()> {
        let depth = depth.checked_sub(1)?;
        for index in 0..size(page, 10, 2)? {
            let element = page.get(PAGE_HEADER + index * ELEMENT..)?;
            self.budget = self.budget.checked_sub(ELEMENT)?;
            match number(page, 8, 2)? {
                BRANCH => self.add(self.page(size(element, 8, 8)?)?, bucket, depth)?,
                LEAF => {
                    let data = element.get(size(element, 4, 4)?..)?;
                    let (key, rest) = data.split_at_checked(size(element, 8, 4)?)?;
                    let value = rest.get(..size(element, 12, 4)?)?;
                    self.budget = self.budget.checked_sub(key.len())?;
                    let key = String::from_utf8_lossy(key).into_owned();
                    if number(element, 0, 4)? & 1 == 0 {
                        self.budget = self.budget.checked_sub(value.len())?;
                        bucket.values.insert(key, value.to_vec());
                        continue;
                    }
                    // A small bucket has its page inside the value.
                    let root = match size(value, 0, 8)? {
                        0 => value.get(16..)?,
                        id => self.page(id)?,
                    };
                    self.add(root, bucket.buckets.entry(key).or_default(), depth)?;
                }
                _ => return None,
            }
        }
        Some(())
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn read_pages(file: &[u8]) -> Option<()> {
        let mut reader = Reader {
            file,
            page_size: 64,
            budget: file.len(),
        };
        reader.add(file, &mut Bucket::default(), MAX_DEPTH)
    }

    #[test]
    fn a_branch_that_leads_to_itself_is_refused() {
        let mut file = vec![0; 4096];
        (file[8], file[10]) = (BRANCH as u8, 3);
        assert_eq!(read_pages(&file), None);
    }

    proptest! {
        #[test]
        fn damaged_pages_cause_no_panic(file in prop::collection::vec(prop_oneof![9 => Just(0u8), 3 => 0u8..4, 1 => any::<u8>()], 0..512)) {
            prop_assert!(parse(&file).is_none());
            let _ = read_pages(&file);
        }
    }
}
