//! CRC-32C, the checksum of the log, the pages, the frames between members, and HashKV.

use crc_fast::{CrcAlgorithm, Digest};

/// The checksum of some bytes.
#[must_use]
pub fn crc32c(bytes: &[u8]) -> u32 {
    crc_fast::crc32_iscsi(bytes)
}

/// The checksum of the bytes that `crc` covers, followed by `bytes`.
#[must_use]
pub fn crc32c_append(crc: u32, bytes: &[u8]) -> u32 {
    let mut digest = Digest::new_with_init_state(CrcAlgorithm::Crc32Iscsi, (!crc).into());
    digest.update(bytes);
    digest.finalize() as u32
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::prng::Prng;

    #[test]
    fn checksums_equal_those_of_earlier_releases_at_any_length_and_alignment() {
        let mut prng = Prng::new(1);
        let noise: Vec<u8> = (0..70_000).map(|_| prng.next_u64() as u8).collect();
        for len in (0..2_200).chain([4_096, 24_577, 65_536]) {
            let bytes = &noise[prng.below(64) as usize..][..len];
            let before = prng.next_u64() as u32;
            assert_eq!(crc32c(bytes), ::crc32c::crc32c(bytes), "{len} bytes");
            assert_eq!(crc32c_append(before, bytes), ::crc32c::crc32c_append(before, bytes));
        }
    }
}
