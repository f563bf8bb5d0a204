//! Self-describing payloads: an item ID, padding, and a checksum.
//!
//! A payload that is read back identifies its item and reveals any corruption without a lookup. Layout: `FDm1`, the
//! item ID (8 bytes, little endian), padding, and the xxh3 of all preceding bytes (8 bytes, little endian).

use bytes::{BufMut as _, Bytes, BytesMut};
use xxhash_rust::xxh3::{xxh3_64, xxh3_64_with_seed};

const MAGIC: &[u8; 4] = b"FDm1";
const HASH_LENGTH: usize = 8;

/// The smallest body, in bytes.
pub const LENGTH_MIN: usize = MAGIC.len() + 8 + HASH_LENGTH;

/// Returns the body of `item`, `length` bytes long but at least [`LENGTH_MIN`]. The padding differs for each item.
#[must_use]
pub fn encode(item: u64, length: usize) -> Bytes {
    encode_with(item, &[], length)
}

/// Like [`encode`], and the padding starts with `author` (8 bytes, little endian).
pub(crate) fn encode_from(author: u64, item: u64, length: usize) -> Bytes {
    encode_with(item, &author.to_le_bytes(), length)
}

/// Returns the sender's account in the body of a `send` load's message.
#[must_use]
pub fn author(body: &[u8]) -> Option<u64> {
    Some(u64::from_le_bytes(*body.get(MAGIC.len() + 8..)?.first_chunk()?))
}

fn encode_with(item: u64, extra: &[u8], length: usize) -> Bytes {
    let length = length.max(LENGTH_MIN + extra.len());
    let mut body = BytesMut::with_capacity(length + 8);
    body.put_slice(MAGIC);
    body.put_u64_le(item);
    body.put_slice(extra);
    let mut block = 0;
    while body.len() < length - HASH_LENGTH {
        body.put_u64_le(xxh3_64_with_seed(&item.to_le_bytes(), block));
        block += 1;
    }
    body.truncate(length - HASH_LENGTH);
    body.put_u64_le(xxh3_64(&body));
    body.freeze()
}

/// Returns the item ID in `body`, or `None` if the body is foreign or corrupt.
#[must_use]
pub fn decode(body: &[u8]) -> Option<u64> {
    let (covered, hash) = body.split_last_chunk::<HASH_LENGTH>()?;
    let (item, _) = covered.strip_prefix(MAGIC)?.split_first_chunk::<8>()?;
    (xxh3_64(covered) == u64::from_le_bytes(*hash)).then(|| u64::from_le_bytes(*item))
}

/// Returns the hash of a whole body, as recorded in histories.
#[must_use]
pub fn hash(body: &[u8]) -> u64 {
    xxh3_64(body)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn item_round_trips(item in any::<u64>(), length in 0..2000usize) {
            let body = encode(item, length);
            prop_assert_eq!(body.len(), length.max(LENGTH_MIN));
            prop_assert_eq!(decode(&body), Some(item));
        }

        #[test]
        fn detects_any_bit_flip(item in any::<u64>(), length in 20..300usize, at in any::<usize>(), bit in 0..8u8) {
            let mut body = encode(item, length).to_vec();
            let at = at % body.len();
            body[at] ^= 1 << bit;
            prop_assert_eq!(decode(&body), None);
        }

        #[test]
        fn random_bytes_do_not_decode(noise in proptest::collection::vec(any::<u8>(), 0..100)) {
            prop_assert_eq!(decode(&noise), None);
        }
    }

    #[test]
    fn truncated_bodies_do_not_decode() {
        let body = encode(7, 64);
        assert!((0..64).all(|length| decode(&body[..length]).is_none()));
    }
}
