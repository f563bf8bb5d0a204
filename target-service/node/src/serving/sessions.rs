//! Seals session ids so that clients cannot guess them.
//!
//! Internally, sessions are numbered per shard, and the order tells every shard which of a device's sessions is newer.
//! A counter is guessable, though: the next value could impersonate a user on shards that have not seen the real
//! session yet. Clients therefore get a sealed id: the number plus a MAC of it and the device, under a cluster-wide key.
//! Any node can verify it locally. Neither the log nor a backup contains a secret.
//!
//! Logins need authentication too. If phone numbers are verified, sign-up returns a **credential** that the login must
//! present: a keyed hash of the user id, which only nodes can compute.
//!
//! The MAC is SipHash-2-4. Of the 64 bits, 36 are the session number and 28 the tag, so a guess succeeds once in 2^28.

use chat_state::chat::{NO_SESSION, ids};

use crate::{
    config::NodeConfig,
    serving::{
        answer::{Answer, Reason, Refusal},
        session_key::{Key, key_of, sip},
    },
};

/// Bits of the session number. The remaining bits are the tag.
const NUMBER_BITS: u32 = 36;

/// Seals and unseals the session ids of one cluster.
#[derive(Clone)]
pub(crate) struct SessionSeal {
    key: Key,
    shards: u64,
}

impl std::fmt::Debug for SessionSeal {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        // The key stays out of logs.
        f.debug_struct("SessionSeal").finish_non_exhaustive()
    }
}

impl SessionSeal {
    /// Creates the seal from the cluster's configuration.
    pub(crate) fn new(config: &NodeConfig) -> Self {
        Self {
            key: key_of(&config.session_key, &config.cluster),
            shards: u64::from(config.shards.max(1)),
        }
    }

    /// Seals `session` for a device. Returns `None` if session numbers are exhausted.
    fn seal(&self, session: u64, user: u64, device: u32) -> Option<u64> {
        let shard = u64::from(ids::session_shard(session));
        let number = ids::session_counter(session)
            .checked_mul(self.shards)?
            .checked_add(shard)?;
        let check = self.check(number, user, device);
        (number >> NUMBER_BITS == 0).then_some(check << NUMBER_BITS | number)
    }

    /// Unseals a session id. Returns `None` if it was not sealed for this device.
    fn unseal(&self, sealed: u64, user: u64, device: u32) -> Option<u64> {
        let number = sealed & ((1 << NUMBER_BITS) - 1);
        (sealed >> NUMBER_BITS == self.check(number, user, device)).then(|| self.session(number))
    }

    /// Seals a session id for a response, or refuses if session numbers are exhausted.
    pub(crate) fn sealed(&self, session: u64, user: u64, device: u32) -> Answer<u64> {
        let sealed = self.seal(session, user, device);
        sealed.ok_or_else(|| Refusal::new(Reason::Overloaded, "this cluster has run out of session numbers"))
    }

    /// Returns the credential that sign-up issues to `user` and that login requires.
    pub(crate) fn credential(&self, user: u64) -> u64 {
        // No other input has two words, which separates the hash domains.
        sip(self.key, &[0, user])
    }

    /// Unseals a session id, or returns `NO_SESSION` if it was not issued to this device. The call then goes
    /// through the usual validation, like one with an ended session.
    pub(crate) fn unsealed(&self, sealed: u64, user: u64, device: u32) -> u64 {
        self.unseal(sealed, user, device).unwrap_or(NO_SESSION)
    }

    /// Unseals an operator's session ids in place without checking the tag, since their devices are unknown. An invalid
    /// id stays invalid.
    pub(crate) fn unseal_unchecked(&self, sealed: &mut [u64]) {
        for it in sealed {
            *it = self.session(*it & ((1 << NUMBER_BITS) - 1));
        }
    }

    fn session(&self, number: u64) -> u64 {
        let shard = u32::try_from(number % self.shards).unwrap_or_default();
        ids::session_id(shard, number / self.shards)
    }

    fn check(&self, number: u64, user: u64, device: u32) -> u64 {
        sip(self.key, &[number, user, u64::from(device)]) >> NUMBER_BITS
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::serving::session_key::is_key;

    const KEY: Key = Key(0x0706_0504_0302_0100, 0x0f0e_0d0c_0b0a_0908);

    fn seal(shards: u64) -> SessionSeal {
        SessionSeal { key: KEY, shards }
    }

    #[test]
    fn siphash_matches_reference_vectors() {
        // From the reference implementation's test vectors: inputs of 0, 8 and 16 bytes that count up from 0.
        assert_eq!(sip(KEY, &[]), 0x726f_db47_dd0e_0e31);
        assert_eq!(sip(KEY, &[0x0706_0504_0302_0100]), 0x93f5_f579_9a93_2462);
        assert_eq!(
            sip(KEY, &[0x0706_0504_0302_0100, 0x0f0e_0d0c_0b0a_0908]),
            0x3f2a_cc7f_57c2_9bdb
        );
    }

    #[test]
    fn sealed_session_is_bound_to_device_and_key() {
        let seal = seal(4);
        let session = ids::session_id(3, 17);
        let sealed = seal.seal(session, 9, 1).unwrap();
        assert_eq!(seal.unseal(sealed, 9, 1), Some(session));
        assert_eq!((seal.unseal(sealed, 9, 2), seal.unseal(sealed, 8, 1)), (None, None));
        let other = SessionSeal {
            key: Key(KEY.0, KEY.1 ^ 1),
            shards: 4,
        };
        assert_eq!(other.unseal(sealed, 9, 1), None);
        assert_eq!(
            seal.seal(ids::session_id(0, 1 << NUMBER_BITS), 9, 1),
            None,
            "no numbers left"
        );
    }

    #[test]
    fn neighbours_of_a_session_are_refused() {
        let seal = seal(4);
        let sealed = seal.seal(ids::session_id(1, 1000), 9, 1).unwrap();
        let near = (1..5000).flat_map(|step| {
            [
                sealed.wrapping_add(step),
                sealed.wrapping_sub(step),
                sealed ^ step << 40,
            ]
        });
        let counters = (900..1100).map(|counter| ids::session_id(1, counter));
        let unsealed: Vec<u64> = near
            .chain(counters)
            .filter(|it| seal.unseal(*it, 9, 1).is_some())
            .collect();
        assert_eq!(unsealed, Vec::<u64>::new());
    }

    #[test]
    fn key_is_32_hex_digits() {
        let key = "000102030405060708090a0b0c0d0e0f";
        assert!(is_key(key) && !is_key(&key[1..]) && !is_key(&key.replace('f', "g")));
        assert_eq!(
            (key_of(key, "a").0, key_of(key, "b").1),
            (0x0001_0203_0405_0607, 0x0809_0a0b_0c0d_0e0f)
        );
        assert!(key_of("", "a") != key_of("", "b"));
    }

    proptest! {
        #[test]
        fn seal_round_trips(shard in 0u32..16, counter in 1u64..1 << 31, user: u64, device in 1u32..10) {
            let seal = seal(16);
            let session = ids::session_id(shard, counter);
            let sealed = seal.seal(session, user, device).unwrap();
            prop_assert_eq!(seal.unseal(sealed, user, device), Some(session));
            let mut named = [sealed];
            seal.unseal_unchecked(&mut named);
            prop_assert_eq!(named[0], session);
        }
    }
}
