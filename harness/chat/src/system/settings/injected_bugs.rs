//! Injected bugs: deliberate defects that a scenario can enable in the messaging service.

use std::{borrow::Cow, fmt};

use schemars::{JsonSchema, Schema, SchemaGenerator, json_schema};
use serde::{Deserialize, Deserializer, Serialize, Serializer, de};

use firedrill::scenario::Name;

/// The name and description of each injected bug. Each one should be detected by a check.
pub const INJECTED_BUGS: &[(&str, &str)] = &[
    (
        "ack-before-durable",
        "acknowledges a send as soon as the leader proposes it, and never syncs the log",
    ),
    ("forget-after-power-loss", "reports successful syncs without syncing"),
    ("redeliver", "delivers a message twice, with different sequence numbers"),
    ("reorder", "swaps two deliveries of one conversation"),
    ("drop-delivery", "never delivers some messages"),
    ("corrupt", "flips a byte of some bodies"),
    ("dup-store", "forgets client ids, so that a retry is stored again"),
    (
        "stale",
        "serves reads from a replica's applied state without confirming leadership",
    ),
    ("no-limit", "lets groups exceed their member limit"),
    (
        "leak-membership",
        "keeps delivering an open group's messages to a removed member",
    ),
    (
        "leak-history",
        "lets a new member read messages from before they joined",
    ),
    (
        "miss-joined",
        "does not deliver the first message after a join to the newest member",
    ),
    ("accept-strangers", "accepts group messages from non-members"),
    (
        "phantom-contact",
        "adds a discovered contact to another user's list as well",
    ),
    ("miscount-unread", "does not count every 10th message as unread"),
    ("early-receipt", "accepts receipts for messages that were not delivered"),
    ("double-account", "creates another account on a repeated sign-up"),
    ("cross-leak", "also delivers every 10th message to an unrelated user"),
    (
        "forget-own-devices",
        "does not deliver every 10th message to the sender's own devices",
    ),
    (
        "shrink-history",
        "truncates the end of a user's conversations after a new login",
    ),
    ("ghost-online", "reports every device that ever logged in as online"),
    (
        "serve-after-removal",
        "keeps serving reads of a shard after the node's replica was removed",
    ),
    (
        "forget-dedup",
        "omits used client ids from snapshots, so that a retry is stored again",
    ),
    (
        "lose-cursors",
        "omits device cursors from snapshots, so that streams resume past their pending entries",
    ),
    (
        "serve-both-sides",
        "keeps serving moved slots from their old shard too, on every second node",
    ),
    ("move-without-dedup", "omits used client ids from a slot handoff"),
    (
        "move-without-marks",
        "omits members' read positions from a slot handoff",
    ),
    ("store-twice", "stores every 50th message at two positions"),
    (
        "refuse-stored",
        "stores every 100th message but tells the sender that it was rejected",
    ),
    ("misattribute", "reports the wrong sender in every 50th delivery"),
    (
        "invent",
        "delivers a message that was never sent before every 100th delivery",
    ),
    (
        "take-back-receipts",
        "reports nothing as delivered or read in every third receipt",
    ),
    ("rewind", "sends every 16th entry of a device's log twice on one stream"),
    (
        "skip-entry",
        "skips every 16th entry of a device's log until the stream is reopened",
    ),
    (
        "resume-late",
        "skips the first entry after the device's cursor when a stream resumes",
    ),
    (
        "call-current",
        "reports a new stream as up to date before sending its pending entries",
    ),
    (
        "stay-down",
        "rejects all messages for the first shard on a node that was restarted",
    ),
    (
        "end-by-itself",
        "makes the first node exit shortly after it is restarted",
    ),
    (
        "drag-along",
        "rejects messages on all shards once the first shard has lost its leader",
    ),
    (
        "diverge",
        "omits every 100th delivery on the first node's replicas, so that they diverge",
    ),
    (
        "serve-after-move",
        "keeps serving from a cluster after another one has replaced it",
    ),
    (
        "false-all-clear",
        "makes the status page report healthy as soon as every process responds",
    ),
];

/// The bugs injected into one system: a name or a list of names. Listed bugs must not mask each other.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct InjectedBugs(Vec<Name>);

impl InjectedBugs {
    /// Returns the names of the bugs.
    #[must_use]
    pub fn names(&self) -> &[Name] {
        &self.0
    }
}

impl fmt::Display for InjectedBugs {
    /// Joins the names with `+`, as the service's configuration expects.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let names: Vec<_> = self.0.iter().map(Name::as_str).collect();
        f.write_str(&names.join("+"))
    }
}

impl Serialize for InjectedBugs {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        match &self.0[..] {
            [name] => name.serialize(serializer),
            names => names.serialize(serializer),
        }
    }
}

impl<'de> Deserialize<'de> for InjectedBugs {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        struct BugsVisitor;
        impl<'de> de::Visitor<'de> for BugsVisitor {
            type Value = InjectedBugs;
            fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.write_str("an injected bug such as reorder, or a list of them")
            }
            fn visit_str<E: de::Error>(self, text: &str) -> Result<InjectedBugs, E> {
                text.parse().map(|name| InjectedBugs(vec![name])).map_err(E::custom)
            }
            fn visit_seq<A: de::SeqAccess<'de>>(self, mut names: A) -> Result<InjectedBugs, A::Error> {
                let mut found = Vec::new();
                while let Some(name) = names.next_element()? {
                    found.push(name);
                }
                match found.is_empty() {
                    true => Err(de::Error::custom(
                        "the list is empty: name an injected bug, or remove the key",
                    )),
                    false => Ok(InjectedBugs(found)),
                }
            }
        }
        deserializer.deserialize_any(BugsVisitor)
    }
}

impl JsonSchema for InjectedBugs {
    fn schema_name() -> Cow<'static, str> {
        "InjectedBugs".into()
    }
    fn json_schema(generator: &mut SchemaGenerator) -> Schema {
        let name = generator.subschema_for::<Name>();
        json_schema!({
            "description": "An injected bug, or a list of them.",
            "oneOf": [name, { "type": "array", "items": name, "minItems": 1 }],
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_single_name_or_list() {
        for (text, written) in [("\"reorder\"", "reorder"), ("[\"reorder\",\"stale\"]", "reorder+stale")] {
            let read: InjectedBugs = serde_json::from_str(text).expect("valid input");
            assert_eq!(read.to_string(), written);
            assert_eq!(serde_json::to_string(&read).expect("text"), text);
        }
        for invalid in ["[]", "3", "\"re order\""] {
            assert!(serde_json::from_str::<InjectedBugs>(invalid).is_err(), "{invalid}");
        }
    }
}
