//! The hash FNV-1a. Its results are stored in the kernel and in files, and other hosts compare them.

pub fn hash32(bytes: impl IntoIterator<Item = u8>) -> u32 {
    bytes.into_iter().fold(0x811c_9dc5, |hash, byte| {
        (hash ^ u32::from(byte)).wrapping_mul(0x0100_0193)
    })
}

pub fn hash64(bytes: impl IntoIterator<Item = u8>) -> u64 {
    bytes.into_iter().fold(0xcbf2_9ce4_8422_2325, |hash, byte| {
        (hash ^ u64::from(byte)).wrapping_mul(0x100_0000_01b3)
    })
}

#[cfg(test)]
mod tests {
    #[test]
    fn hashes_match_the_published_vectors() {
        assert_eq!(super::hash32(*b"foobar"), 0xbf9c_f968);
        assert_eq!(super::hash64(*b"foobar"), 0x8594_4171_f739_67e8);
    }
}
