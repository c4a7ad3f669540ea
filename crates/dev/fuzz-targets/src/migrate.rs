//! Fuzz targets for the `migrate` crate. No input may cause a panic, an endless loop, or more
//! output than input.

use encodings::fnv;

/// A Bolt database.
pub fn bolt(data: &[u8]) {
    for file in [data, &with_checksums(data)] {
        let size = migrate::fuzzing::bolt(file);
        assert!(size.is_none_or(|size| size <= file.len()));
    }
}

/// Corrects the checksums of both meta pages, because mutated ones would not be valid.
pub fn with_checksums(data: &[u8]) -> Vec<u8> {
    let mut file = data.to_vec();
    let page_size = data.get(24..).and_then(<[u8]>::first_chunk);
    let page_size = page_size.map_or(0, |bytes| u32::from_le_bytes(*bytes) as usize);
    for page in [0, page_size] {
        if let Some(meta) = file.get_mut(page + 16..page + 80) {
            let checksum = fnv::hash64(meta[..56].iter().copied());
            meta[56..].copy_from_slice(&checksum.to_le_bytes());
        }
    }
    file
}
