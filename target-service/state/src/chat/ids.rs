//! Identifiers and their routing to shards.
//!
//! The upper 16 bits of a user or conversation id are its routing bucket; bucket `b` belongs to shard `b % shards`. The
//! upper 16 bits of a session id are the shard that opened it, so ids from different shards never collide. All hashes
//! are xxh3 over big-endian bytes and are stable across machines and versions.

use xxhash_rust::xxh3::xxh3_64;

use super::refused::Refused;

/// The bit offset of the bucket in an id.
const BUCKET_SHIFT: u32 = 48;

/// The counter part of a user or session id.
const COUNTER_MASK: u64 = (1 << BUCKET_SHIFT) - 1;

/// Shortest phone number, in digits.
pub const PHONE_MIN: usize = 5;

/// Longest phone number, in digits. E.164 ends at 15; test populations use longer ones.
pub const PHONE_MAX: usize = 20;

/// Returns the routing bucket of a user id, conversation id or hash.
#[must_use]
pub const fn bucket(id: u64) -> u16 {
    (id >> BUCKET_SHIFT) as u16
}

/// Returns the shard that owns `bucket`. A `shards` of 0 is treated as 1.
#[must_use]
pub const fn shard_of(bucket: u16, shards: u32) -> u32 {
    let shards = if shards == 0 { 1 } else { shards };
    bucket as u32 % shards
}

/// Returns the shard that a user or conversation id belongs to.
#[must_use]
pub const fn owner(id: u64, shards: u32) -> u32 {
    shard_of(bucket(id), shards)
}

/// Conversation slots per shard. A slot is the unit of handoff between shards.
pub const SLOTS_PER_SHARD: u32 = 16;

/// Returns the total number of conversation slots, which is a multiple of `shards`.
#[must_use]
pub const fn slots(shards: u32) -> u32 {
    let shards = if shards == 0 { 1 } else { shards };
    let max_per_shard = (1 << 16) / shards;
    shards
        * match max_per_shard {
            0 => 1,
            few if few < SLOTS_PER_SHARD => few,
            _ => SLOTS_PER_SHARD,
        }
}

/// Returns a conversation's slot. Until it is handed off, slot `s` belongs to shard `s % shards`, the conversation's
/// default shard.
#[must_use]
pub const fn slot(conversation: u64, shards: u32) -> u32 {
    bucket(conversation) as u32 % slots(shards)
}

/// Returns the id of the direct conversation between two users, in either order.
#[must_use]
pub fn conversation_id(a: u64, b: u64) -> u64 {
    let mut pair = [0; 16];
    pair[..8].copy_from_slice(&a.min(b).to_be_bytes());
    pair[8..].copy_from_slice(&a.max(b).to_be_bytes());
    xxh3_64(&pair)
}

/// Returns the id of the group that a device creates with `client_id`. A retry gets the same id.
#[must_use]
pub fn group_id(creator: u64, device: u32, client_id: u64) -> u64 {
    let mut input = [0; 20];
    input[..8].copy_from_slice(&creator.to_be_bytes());
    input[8..12].copy_from_slice(&device.to_be_bytes());
    input[12..].copy_from_slice(&client_id.to_be_bytes());
    xxh3_64(&input)
}

/// Returns the digits of a phone number, dropping a leading `+` and any spaces, dots, hyphens and parentheses.
///
/// # Errors
/// Fails on any other character, or if the number of digits is not in [`PHONE_MIN`]`..=`[`PHONE_MAX`].
pub fn normalise_phone(phone: &str) -> Result<String, Refused> {
    let mut digits = String::with_capacity(PHONE_MAX);
    for (at, c) in phone.trim().chars().enumerate() {
        match c {
            '0'..='9' if digits.len() < PHONE_MAX => digits.push(c),
            '+' if at == 0 => {}
            ' ' | '.' | '-' | '(' | ')' => {}
            _ => return Err(Refused::PhoneInvalid),
        }
    }
    if digits.len() < PHONE_MIN {
        return Err(Refused::PhoneInvalid);
    }
    Ok(digits)
}

/// Returns the routing bucket of a normalised phone number.
#[must_use]
pub fn phone_bucket(normalised: &str) -> u16 {
    bucket(xxh3_64(normalised.as_bytes()))
}

/// Returns the shard that handles sign-up for `phone`.
///
/// # Errors
/// Fails if `phone` is not a phone number.
pub fn phone_shard(phone: &str, shards: u32) -> Result<u32, Refused> {
    Ok(shard_of(phone_bucket(&normalise_phone(phone)?), shards))
}

/// Returns the id of a shard's `counter`-th user, whose phone number hashes to `bucket`.
#[must_use]
pub const fn user_id(bucket: u16, counter: u64) -> u64 {
    ((bucket as u64) << BUCKET_SHIFT) | (counter & COUNTER_MASK)
}

/// Returns the id of the `counter`-th session of `shard`.
#[must_use]
pub const fn session_id(shard: u32, counter: u64) -> u64 {
    ((shard as u64) << BUCKET_SHIFT) | (counter & COUNTER_MASK)
}

/// Returns the shard that opened `session`.
#[must_use]
pub const fn session_shard(session: u64) -> u32 {
    (session >> BUCKET_SHIFT) as u32
}

/// Returns the per-shard counter of `session`.
#[must_use]
pub const fn session_counter(session: u64) -> u64 {
    session & COUNTER_MASK
}

/// The maximum number of shards that ids can encode.
pub const SHARDS_MAX: u32 = 1 << 16;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn phone_spellings_normalise_alike() {
        let plain = normalise_phone("+49 (30) 1234-567").unwrap();
        assert_eq!(plain, "49301234567");
        assert_eq!(normalise_phone("49301234567").unwrap(), plain);
        assert_eq!(phone_shard("+49.30.1234567", 7), phone_shard("49301234567", 7));
    }

    #[test]
    fn invalid_phone_numbers_are_rejected() {
        let too_long = "1".repeat(PHONE_MAX + 1);
        for bad in ["", "1234", "+", "12345a", "123+456", "١٢٣٤٥", &too_long] {
            assert_eq!(normalise_phone(bad), Err(Refused::PhoneInvalid), "{bad:?}");
        }
        assert!(normalise_phone(&"1".repeat(PHONE_MAX)).is_ok());
    }

    #[test]
    fn conversation_id_is_symmetric_and_ids_keep_bucket() {
        assert_eq!(conversation_id(3, 9), conversation_id(9, 3));
        assert_ne!(conversation_id(3, 9), conversation_id(3, 8));
        assert_eq!(bucket(user_id(0xbeef, 17)), 0xbeef);
        assert_eq!(session_shard(session_id(5, 17)), 5);
        assert_eq!(session_counter(session_id(5, 17)), 17);
        assert_eq!(owner(user_id(11, 1), 4), 3);
        assert_eq!(shard_of(9, 0), 0);
    }

    #[test]
    fn slot_defaults_to_its_conversations_shard() {
        for shards in [1, 2, 3, 7, 4096, 5000, SHARDS_MAX] {
            assert_eq!(slots(shards) % shards, 0);
            for bucket in [0, 1, 77, 40_000, 65_535] {
                let id = user_id(bucket, 5);
                assert!(slot(id, shards) < slots(shards));
                assert_eq!(slot(id, shards) % shards, owner(id, shards), "{bucket} of {shards}");
            }
        }
        assert_eq!((slots(3), slots(0)), (48, 16));
    }

    #[test]
    fn hashes_are_stable() {
        // Changing these moves every account and conversation to another shard.
        assert_eq!(
            (phone_bucket("49301234567"), conversation_id(1, 2)),
            (57479, 14_160_562_377_131_761_837)
        );
        assert_ne!(group_id(1, 1, 2), group_id(1, 2, 1));
    }
}
