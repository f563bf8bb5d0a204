//! Converts registry messages to and from protobuf.

use std::{collections::BTreeMap, sync::Arc};

use firedrill_proto::chat::v1::{
    RegistryDigest, RegistryDigestReply, RegistryEnvelope, RegistrySession, RegistryUpdate, RegistryUpdates,
    RegistryVersion, registry_envelope::Body as Wire,
};

use crate::registry::{Body, Envelope, MemberId, Stamp, Update};

/// Encodes a batch. A shared update is encoded once and then referenced, because a naive member broadcasts the same one
/// to all.
pub(super) fn to_wire(envelopes: &[Envelope]) -> Vec<RegistryEnvelope> {
    let mut earlier: BTreeMap<*const Update, u32> = BTreeMap::new();
    let mut position = 0;
    let envelopes = envelopes.iter().map(|envelope| {
        position += 1;
        if let Body::Update(updates) = &envelope.body
            && !updates.is_empty()
        {
            let first = *earlier.entry(updates.as_ptr()).or_insert(position);
            if first < position {
                return RegistryEnvelope {
                    from: envelope.from,
                    to: envelope.to,
                    body: None,
                    duplicate_of: first,
                };
            }
        }
        one_to_wire(envelope)
    });
    envelopes.collect()
}

/// Decodes a batch, skipping messages of unknown kinds.
pub(super) fn from_wire(envelopes: Vec<RegistryEnvelope>) -> Vec<Envelope> {
    let mut earlier: BTreeMap<u32, Arc<[Update]>> = BTreeMap::new();
    let mut position = 0;
    let envelopes = envelopes.into_iter().filter_map(|envelope| {
        position += 1;
        if envelope.body.is_none() {
            return Some(Envelope {
                from: envelope.from,
                to: envelope.to,
                body: Body::Update(earlier.get(&envelope.duplicate_of)?.clone()),
            });
        }
        let envelope = one_from_wire(envelope)?;
        if let Body::Update(updates) = &envelope.body {
            earlier.insert(position, updates.clone());
        }
        Some(envelope)
    });
    envelopes.collect()
}

fn one_to_wire(envelope: &Envelope) -> RegistryEnvelope {
    let body = match &envelope.body {
        Body::Digest(digest) => Wire::Digest(RegistryDigest { stamps: stamps(digest) }),
        Body::Answer { updates, outdated } => Wire::Answer(RegistryDigestReply {
            updates: updates.iter().map(update_to_wire).collect(),
            outdated: stamps(outdated),
        }),
        Body::Update(updates) => Wire::Updates(RegistryUpdates {
            updates: updates.iter().map(update_to_wire).collect(),
        }),
    };
    RegistryEnvelope {
        from: envelope.from,
        to: envelope.to,
        body: Some(body),
        duplicate_of: 0,
    }
}

/// Decodes one message, or returns `None` if its kind is unknown.
fn one_from_wire(envelope: RegistryEnvelope) -> Option<Envelope> {
    let body = match envelope.body? {
        Wire::Digest(digest) => Body::Digest(stamps_from_wire(digest.stamps)),
        Wire::Answer(answer) => Body::Answer {
            updates: answer.updates.into_iter().filter_map(update_from_wire).collect(),
            outdated: stamps_from_wire(answer.outdated),
        },
        Wire::Updates(list) => Body::Update(list.updates.into_iter().filter_map(update_from_wire).collect()),
    };
    Some(Envelope {
        from: envelope.from,
        to: envelope.to,
        body,
    })
}

fn stamps(stamps: &BTreeMap<MemberId, Stamp>) -> Vec<RegistryVersion> {
    stamps
        .iter()
        .map(|(member, stamp)| stamp_to_wire(*member, *stamp))
        .collect()
}

const fn stamp_to_wire(member: MemberId, stamp: Stamp) -> RegistryVersion {
    RegistryVersion {
        member,
        incarnation: stamp.incarnation,
        version: stamp.version,
    }
}

const fn stamp_from_wire(stamp: &RegistryVersion) -> Stamp {
    Stamp {
        incarnation: stamp.incarnation,
        version: stamp.version,
    }
}

fn stamps_from_wire(stamps: Vec<RegistryVersion>) -> BTreeMap<MemberId, Stamp> {
    stamps
        .iter()
        .map(|stamp| (stamp.member, stamp_from_wire(stamp)))
        .collect()
}

fn update_to_wire(updates: &Update) -> RegistryUpdate {
    let sessions = |sessions: &BTreeMap<u64, u64>| {
        let sessions = sessions.iter();
        sessions
            .map(|(session, version)| RegistrySession {
                session: *session,
                version: *version,
            })
            .collect()
    };
    RegistryUpdate {
        owner: Some(stamp_to_wire(updates.owner, updates.stamp)),
        since: updates.since,
        opened: sessions(&updates.opened),
        ended: sessions(&updates.ended),
    }
}

fn update_from_wire(updates: RegistryUpdate) -> Option<Update> {
    let owner = updates.owner?;
    let sessions = |sessions: Vec<RegistrySession>| {
        sessions
            .into_iter()
            .map(|session| (session.session, session.version))
            .collect()
    };
    Some(Update {
        owner: owner.member,
        stamp: stamp_from_wire(&owner),
        since: updates.since,
        opened: sessions(updates.opened),
        ended: sessions(updates.ended),
    })
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn updates() -> impl Strategy<Value = Update> {
        let sessions = || proptest::collection::btree_map(any::<u64>(), any::<u64>(), 0..5);
        let stamp = (any::<u64>(), any::<u64>());
        (any::<u32>(), stamp, any::<Option<u64>>(), sessions(), sessions()).prop_map(
            |(owner, (incarnation, version), since, opened, ended)| Update {
                owner,
                stamp: Stamp { incarnation, version },
                since,
                opened,
                ended,
            },
        )
    }

    fn bodies() -> impl Strategy<Value = Body> {
        let stamp = || (any::<u64>(), any::<u64>()).prop_map(|(incarnation, version)| Stamp { incarnation, version });
        let stamps = move || proptest::collection::btree_map(any::<u32>(), stamp(), 0..5);
        let list = || proptest::collection::vec(updates(), 0..4);
        prop_oneof![
            stamps().prop_map(Body::Digest),
            (list(), stamps()).prop_map(|(updates, outdated)| Body::Answer { updates, outdated }),
            list().prop_map(|updates| Body::Update(updates.into())),
        ]
    }

    proptest! {
        #[test]
        fn messages_round_trip(from: u32, to: u32, body in bodies()) {
            let other = Envelope { from, to, body: Body::Digest(BTreeMap::new()) };
            // The same body goes to two recipients, with another message in between.
            let envelopes = [Envelope { from, to, body: body.clone() }, other, Envelope { from, to: 7, body }];
            prop_assert_eq!(from_wire(to_wire(&envelopes)), envelopes);
        }
    }

    #[test]
    fn broadcast_is_encoded_once() {
        let updates: Arc<[Update]> = Arc::from([Update {
            owner: 1,
            stamp: Stamp::default(),
            since: None,
            opened: BTreeMap::from([(5, 6)]),
            ended: BTreeMap::new(),
        }]);
        let to = |to| Envelope {
            from: 1,
            to,
            body: Body::Update(updates.clone()),
        };
        let wire = to_wire(&[to(2), to(3), to(4)]);
        let bodies: Vec<(bool, u32)> = wire.iter().map(|it| (it.body.is_some(), it.duplicate_of)).collect();
        assert_eq!(bodies, [(true, 0), (false, 1), (false, 1)]);
        assert_eq!(from_wire(wire), [to(2), to(3), to(4)]);
    }

    #[test]
    fn skips_unknown_and_ownerless_messages() {
        assert_eq!(from_wire(vec![RegistryEnvelope::default()]), []);
        let ownerless = RegistryEnvelope {
            body: Some(Wire::Updates(RegistryUpdates {
                updates: vec![RegistryUpdate::default()],
            })),
            ..RegistryEnvelope::default()
        };
        assert_eq!(from_wire(vec![ownerless])[0].body, Body::Update([].into()));
    }
}
