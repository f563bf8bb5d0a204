//! The `encrypted` load: short exchanges between two devices, each in a new Olm session from a one-time key.
//!
//! vodozemac does all of the cryptography. Its keys come from the operating system and not from the seed, so the history
//! names them by number.

use std::{
    collections::BTreeMap,
    sync::{Arc, Mutex},
};

use async_trait::async_trait;
use bytes::Bytes;
use firedrill_backend::BoxError;
use firedrill_core::base::lock;
use firedrill_proto::chat::v1::{Caller, ClaimKeyRequest, PublishKeysRequest, SendResponse};
use firedrill_workload::client::CallFailure;
use vodozemac::{
    Curve25519PublicKey,
    olm::{Account, OlmMessage, Session, SessionConfig},
};
use xxhash_rust::xxh3::xxh3_64;

use super::{
    Called, EncryptedEntry, Feature,
    canary::{CANARY, ENVELOPE},
    devices::Devices,
};
use crate::history::Observation;

/// Messages per session. Olm can decrypt late ones from the last five changes of direction.
const EXCHANGE: u64 = 6;
/// In this many sessions, one message is read only after the load: the first, then the second, and so on.
const LATE_SESSIONS: u64 = 1000;
const KEYS_PER_BATCH: usize = 8;
/// After a restore, a device's first batch only tells it the new generation.
const CLAIMS_MAX: usize = 3;

pub(super) struct Encrypted {
    leaks_preview: bool,
    identities: Vec<Mutex<Identity>>,
    key_numbers: Mutex<BTreeMap<Bytes, u64>>,
    /// Device `n` opens exchange `n` with the next device.
    exchanges: Mutex<BTreeMap<u64, Arc<tokio::sync::Mutex<Exchange>>>>,
}

#[derive(Default)]
struct Identity {
    account: Account,
    generation: u64,
    batch: u64,
}

#[derive(Default)]
struct Exchange {
    /// That of the device that opened it, and that of the other.
    sessions: [Option<Session>; 2],
    /// The messages that have not been read, by item.
    unread: BTreeMap<u64, Message>,
    read: u64,
}

#[derive(Clone)]
struct Message {
    /// The sender's index in `sessions`.
    side: u64,
    /// A retry sends the same ciphertext.
    body: Bytes,
    sent: Option<SendResponse>,
}

fn plaintext(item: u64) -> String {
    format!("{CANARY} {item}")
}

fn rejected(error: impl ToString) -> CallFailure {
    CallFailure::rejected(error.to_string())
}

impl Encrypted {
    pub(super) fn new(settings: &EncryptedEntry) -> Self {
        Self {
            leaks_preview: settings.leak_preview,
            identities: (0..settings.users * settings.devices)
                .map(|_| Mutex::default())
                .collect(),
            key_numbers: Mutex::default(),
            exchanges: Mutex::default(),
        }
    }

    fn identity(&self, device: u64) -> std::sync::MutexGuard<'_, Identity> {
        lock(&self.identities[device as usize % self.identities.len()])
    }

    fn key_number(&self, key: &Bytes) -> u64 {
        let mut numbers = lock(&self.key_numbers);
        let next = numbers.len() as u64;
        *numbers.entry(Bytes::copy_from_slice(key)).or_insert(next)
    }

    fn new_keys(&self, device: u64, caller: Option<Caller>) -> PublishKeysRequest {
        let Identity {
            account,
            generation,
            batch,
        } = &mut *self.identity(device);
        let created = account.generate_one_time_keys(KEYS_PER_BATCH).created;
        account.mark_keys_as_published();
        *batch += 1;
        let one_time_keys = created.iter().map(|it| Bytes::from(it.to_vec())).collect();
        PublishKeysRequest {
            caller,
            epoch: 0,
            generation: *generation,
            batch: *batch,
            identity_key: account.curve25519_key().to_vec().into(),
            one_time_keys,
        }
    }

    async fn open_session(&self, devices: &Devices, from: u64) -> Called<Session> {
        let Caller { user, device, .. } = devices.caller(from + 1);
        for _ in 0..CLAIMS_MAX {
            let began = devices.now();
            let claimed = devices
                .call(from, |caller| ClaimKeyRequest {
                    caller,
                    epoch: 0,
                    user,
                    device,
                })
                .await?;
            if claimed.one_time_key.is_empty() {
                let published = devices.call(from + 1, |caller| self.new_keys(from + 1, caller)).await?;
                self.identity(from + 1).generation = published.generation;
                continue;
            }
            devices.record(
                began,
                Observation::KeyIssued {
                    key: devices.item(self.key_number(&claimed.one_time_key)),
                },
            );
            let [identity, one_time] = [claimed.identity_key, claimed.one_time_key]
                .map(|it| Curve25519PublicKey::from_slice(&it).map_err(rejected));
            return self
                .identity(from)
                .account
                .create_outbound_session(SessionConfig::version_1(), identity?, one_time?)
                .map_err(rejected);
        }
        Err(CallFailure::refused("no one-time key"))
    }

    fn encrypt(&self, exchange: &mut Exchange, item: u64) -> Called<Message> {
        // The other device can answer once it has read a message.
        let side = u64::from(exchange.sessions[1].is_some() && item.is_multiple_of(2));
        let session = exchange.sessions[side as usize]
            .as_mut()
            .ok_or_else(|| rejected("no session"))?;
        let (kind, ciphertext) = session.encrypt(plaintext(item)).map_err(rejected)?.to_parts();
        let preview = if self.leaks_preview {
            plaintext(item)
        } else {
            String::new()
        };
        let body = [format!("{ENVELOPE}{preview}\n").as_bytes(), &[kind as u8], &ciphertext]
            .concat()
            .into();
        Ok(Message { side, body, sent: None })
    }

    fn decrypt(&self, number: u64, session: &mut Option<Session>, body: &[u8]) -> Result<Vec<u8>, BoxError> {
        let (kind, ciphertext) = body
            .splitn(2, |it| *it == b'\n')
            .nth(1)
            .and_then(<[u8]>::split_first)
            .ok_or("it has no envelope")?;
        match (session.as_mut(), OlmMessage::from_parts((*kind).into(), ciphertext)?) {
            (Some(session), message) => Ok(session.decrypt(&message)?),
            (None, OlmMessage::PreKey(message)) => {
                let sender = self.identity(number).account.curve25519_key();
                let created = self.identity(number + 1).account.create_inbound_session(
                    SessionConfig::version_1(),
                    sender,
                    &message,
                )?;
                *session = Some(created.session);
                Ok(created.plaintext)
            }
            (None, OlmMessage::Normal(_)) => Err("its session was never opened".into()),
        }
    }

    /// Has the recipient fetch and decrypt a message, if it was acknowledged.
    async fn read(&self, devices: &Devices, number: u64, exchange: &mut Exchange, item: u64) -> Called {
        if let Some(&Message {
            side, sent: Some(sent), ..
        }) = exchange.unread.get(&item)
        {
            let began = devices.now();
            let body = devices.fetch(number + 1 - side, item, sent).await?;
            let observed = match body
                .map(|it| self.decrypt(number, &mut exchange.sessions[1 - side as usize], &it))
                .transpose()
            {
                Ok(plaintext) => Observation::Read {
                    item,
                    hash: plaintext.as_deref().map(xxh3_64),
                },
                Err(error) => Observation::Undecryptable {
                    item,
                    error: error.to_string(),
                },
            };
            devices.record(began, observed);
        }
        exchange.unread.remove(&item);
        exchange.read += 1;
        if exchange.read == EXCHANGE {
            lock(&self.exchanges).remove(&number);
        }
        Ok(())
    }
}

#[async_trait]
impl Feature for Encrypted {
    fn shard(&self, devices: &Devices, turn: u64) -> String {
        devices.conversation_shard(turn / EXCHANGE)
    }

    async fn attempt(&self, devices: &Arc<Devices>, turn: u64) -> Called {
        let (number, item) = (turn / EXCHANGE, devices.item(turn));
        let exchange = Arc::clone(lock(&self.exchanges).entry(number).or_default());
        let exchange = &mut *exchange.lock().await;
        if exchange.sessions[0].is_none() {
            exchange.sessions[0] = Some(self.open_session(devices, number).await?);
        }
        let message = exchange
            .unread
            .remove(&item)
            .map_or_else(|| self.encrypt(exchange, item), Ok)?;
        let Message { side, body, sent } = exchange.unread.entry(item).or_insert(message);
        if sent.is_none() {
            devices.record(
                devices.now(),
                Observation::Offered {
                    item,
                    hash: xxh3_64(plaintext(item).as_bytes()),
                    ttl_ms: None,
                },
            );
            *sent = Some(
                devices
                    .send((number + *side, number + 1 - *side), item, body.clone(), 0)
                    .await?,
            );
        }
        if number < LATE_SESSIONS && turn % EXCHANGE == number % EXCHANGE {
            return Ok(());
        }
        self.read(devices, number, exchange, item).await
    }

    async fn read_back(&self, devices: &Devices) -> Called<bool> {
        let Some((number, exchange)) = lock(&self.exchanges)
            .first_key_value()
            .map(|it| (*it.0, Arc::clone(it.1)))
        else {
            return Ok(false);
        };
        let exchange = &mut *exchange.lock().await;
        match exchange.unread.keys().next() {
            Some(&item) => self.read(devices, number, exchange, item).await?,
            None => drop(lock(&self.exchanges).remove(&number)),
        }
        Ok(true)
    }
}
