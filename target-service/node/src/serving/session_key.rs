//! The cluster-wide key that seals session ids.

use std::hash::Hasher as _;

use siphasher::sip::SipHasher24;

/// A 128-bit key.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) struct Key(pub(super) u64, pub(super) u64);

/// Returns whether `text` is a valid key: 32 hexadecimal digits.
pub(crate) fn is_key(text: &str) -> bool {
    text.len() == 32 && text.bytes().all(|byte| byte.is_ascii_hexdigit())
}

/// Returns a fingerprint by which nodes compare keys without revealing them.
pub(crate) fn fingerprint(text: &str, cluster: &str) -> u64 {
    sip(key_of(text, cluster), &[u64::MAX])
}

/// Parses the configured key, or derives one from the cluster name. A derived key stops guessing by counting, but not
/// an attacker who knows the name.
pub(crate) fn key_of(text: &str, cluster: &str) -> Key {
    let half = |at: std::ops::Range<usize>| text.get(at).and_then(|digits| u64::from_str_radix(digits, 16).ok());
    match (half(0..16), half(16..32)) {
        (Some(a), Some(b)) => Key(a, b),
        _ => {
            let mut words: Vec<u64> = cluster.bytes().map(u64::from).collect();
            words.push(0x73_65_73_73);
            Key(sip(Key(1, 2), &words), sip(Key(3, 4), &words))
        }
    }
}

/// Computes SipHash-2-4 over 64-bit words.
pub(crate) fn sip(key: Key, words: &[u64]) -> u64 {
    let mut hasher = SipHasher24::new_with_keys(key.0, key.1);
    for word in words {
        hasher.write(&word.to_le_bytes());
    }
    hasher.finish()
}
