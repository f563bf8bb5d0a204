//! The directory of the public keys with which devices start encrypted sessions.

use firedrill_proto::chat::v1::{ClaimKeyRequest, ClaimKeyResponse, PublishKeysRequest, PublishKeysResponse};

use super::{Applier, Step, granted};
use crate::chat::{
    ChatError, InjectedBug, NO_SESSION, keys::Key, records::DeviceKeys, refused::Refused, reply::Reply, store, validate,
};

const KEY_BYTES: usize = 32;
const KEYS_MAX: usize = 100;

impl Applier<'_> {
    pub(super) fn publish_keys(&mut self, request: &PublishKeysRequest) -> Step<Reply> {
        let caller = granted!(self.account_holder(request.caller)?);
        if request
            .one_time_keys
            .iter()
            .chain([&request.identity_key])
            .any(|it| it.len() != KEY_BYTES)
        {
            return Ok(Err(Refused::Malformed {
                what: "a public key must have 32 bytes",
            }));
        }
        let key = Key::device_keys(caller.user, caller.device);
        let mut record = self.device_keys(&key)?;
        if request.generation == record.generation && request.batch > record.batch {
            if record.identity_key != request.identity_key {
                record.one_time_keys.clear();
            }
            (record.batch, record.identity_key) = (request.batch, request.identity_key.clone());
            record.one_time_keys.extend_from_slice(&request.one_time_keys);
            record.one_time_keys.truncate(KEYS_MAX);
            store::put(self.table, &key, &record)?;
        }
        Ok(Ok(Reply::KeysPublished(PublishKeysResponse {
            generation: record.generation,
        })))
    }

    pub(super) fn claim_key(&mut self, request: &ClaimKeyRequest) -> Step<Reply> {
        granted!(validate::own_device(
            request.user,
            request.device,
            self.meta.shard,
            self.meta.shards
        ));
        let session = request.caller.map_or(NO_SESSION, |it| it.session);
        if session == NO_SESSION || self.is_fenced(session)? {
            return Ok(Err(Refused::SessionEnded { session }));
        }
        let key = Key::device_keys(request.user, request.device);
        let mut record = self.device_keys(&key)?;
        let one_time_key = record.one_time_keys.pop().unwrap_or_default();
        if !one_time_key.is_empty() {
            store::put(self.table, &key, &record)?;
        }
        Ok(Ok(Reply::KeyClaimed(ClaimKeyResponse {
            identity_key: record.identity_key,
            one_time_key,
        })))
    }

    /// A restored entry comes without its one-time keys, since any of them may have been issued after the backup.
    fn device_keys(&self, key: &Key) -> Result<DeviceKeys, ChatError> {
        let mut record: DeviceKeys = store::get(self.table, key)?.unwrap_or_default();
        if record.generation != self.meta.generation && !self.bugs.has(InjectedBug::ReissueKeys) {
            record.one_time_keys.clear();
        }
        record.generation = self.meta.generation;
        Ok(record)
    }
}
