//! The checksum at the end of RDB files and dumps: CRC-64 with the Jones polynomial, reflected, start 0.

use crc_fast::{CrcAlgorithm, Digest};

/// Continues the checksum `crc` over `bytes`.
pub fn crc64(crc: u64, bytes: &[u8]) -> u64 {
    let mut digest = Digest::new_with_init_state(CrcAlgorithm::Crc64Redis, crc);
    digest.update(bytes);
    digest.get_state()
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    #[test]
    fn matches_the_standard_check_value() {
        assert_eq!(crc64(0, b"123456789"), 0xe9c6_d914_c4b8_d9ca);
        assert_eq!(crc64(7, b""), 7, "empty input leaves the checksum unchanged");
    }

    proptest! {
        #[test]
        fn incremental_crc_matches_one_shot(
            bytes in prop_oneof![
                prop::collection::vec(any::<u8>(), 0..100),
                prop::collection::vec(any::<u8>(), 0..10_000),
            ],
            cut in 0usize..10_000,
        ) {
            let reference = crc::Crc::<u64>::new(&crc::CRC_64_REDIS).checksum(&bytes);
            let (head, tail) = bytes.split_at(cut.min(bytes.len()));
            prop_assert_eq!(crc64(crc64(0, head), tail), reference);
        }
    }
}
