//! What devices saw of self-destructing messages, stories, files, encrypted messages and pinned chats.

use firedrill_core::{
    base::Nanos,
    history::{CustomEvent, register_payload},
};
use serde::{Deserialize, Serialize};

/// One observation of a feature's load.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct FeatureEvent {
    /// When the request was sent.
    pub began: Nanos,
    /// When the response arrived. It equals `began` for an offer.
    pub at: Nanos,
    /// The system's name.
    pub system: String,
    /// The load's class, such as `story`.
    pub class: String,
    /// What was observed.
    pub observed: Observation,
}

/// The content of a [`FeatureEvent`]. An item is a message, story or file, and a hash is the XXH3-64 of its content.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
#[expect(missing_docs, reason = "each variant's comment covers its fields")]
pub enum Observation {
    /// An item is about to be sent, perhaps again. It is to expire after `ttl_ms`.
    Offered { item: u64, hash: u64, ttl_ms: Option<u64> },
    /// The service has accepted all of an item.
    Acknowledged { item: u64 },
    /// The service holds the first `chunks` of a file. `None` means that it has no such file, and never said that its disk was full.
    Uploaded { item: u64, chunks: Option<u32> },
    /// A device asked for an item. `hash` is `None` if it was gone.
    Read { item: u64, hash: Option<u64> },
    /// A device got a message that it could not decrypt.
    Undecryptable { item: u64, error: String },
    /// The directory gave out a one-time key. Keys are numbered as they first appear.
    KeyIssued { key: u64 },
    /// A device is about to propose this list of pinned chats as `version`.
    PinsOffered { user: u64, version: u64, chats: Vec<u64> },
    /// A device got the user's pinned chats. `offered` is the version that it had proposed in that call.
    Pins {
        user: u64,
        device: u32,
        version: u64,
        chats: Vec<u64>,
        offered: Option<u64>,
    },
    /// A search of `place` for the canary in every plaintext. `ciphertexts` counts the encrypted messages that it found.
    Searched {
        place: Place,
        bytes: u64,
        ciphertexts: u64,
        leak: Option<String>,
    },
    /// The reads after the load have ended. `error` says why one of them failed.
    Finished { error: Option<String> },
}

/// Where plaintext must not be.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Place {
    /// Every request and response of the devices.
    Wire,
    /// The run's directory, with the nodes' disks, backups and logs.
    Files,
}

impl CustomEvent for FeatureEvent {
    fn at(&self) -> Nanos {
        self.at
    }

    fn system(&self) -> &str {
        &self.system
    }

    fn began(&self) -> Nanos {
        self.began
    }
}

register_payload!(FeatureEvent as CustomEvent, "feature");
