//! Converts registry messages to and from protobuf.

use std::{collections::BTreeMap, sync::Arc};

use firedrill_proto::chat::v1::{
    RegistryDigest, RegistryDigestReply, RegistryEnvelope, RegistryUpdates, registry_envelope::Body as Wire,
};

use crate::registry::{Body, Envelope, Update};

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
        Body::Digest(digest) => Wire::Digest(RegistryDigest { stamps: digest.clone() }),
        Body::Answer { updates, outdated } => Wire::Answer(RegistryDigestReply {
            updates: updates.to_vec(),
            outdated: outdated.clone(),
        }),
        Body::Update(updates) => Wire::Updates(RegistryUpdates {
            updates: updates.to_vec(),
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
        Wire::Digest(digest) => Body::Digest(digest.stamps),
        Wire::Answer(RegistryDigestReply { updates, outdated }) => Body::Answer { updates, outdated },
        Wire::Updates(list) => Body::Update(list.updates.into()),
    };
    Some(Envelope {
        from: envelope.from,
        to: envelope.to,
        body,
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::registry::Stamp;

    #[test]
    fn messages_round_trip_and_a_broadcast_is_encoded_once() {
        let stamp = Stamp {
            incarnation: 3,
            version: 4,
        };
        let update = Update {
            opened: [(5, 6)].into(),
            ..Update::default()
        };
        let (broadcast, outdated) = (Body::Update([update.clone()].into()), BTreeMap::from([(1, stamp)]));
        let (digest, updates) = (Body::Digest(outdated.clone()), vec![update]);
        let bodies = [broadcast.clone(), digest, Body::Answer { updates, outdated }, broadcast];
        let envelopes: Vec<_> = (2..)
            .zip(bodies)
            .map(|(to, body)| Envelope { from: 1, to, body })
            .collect();
        let wire = to_wire(&envelopes);
        assert_eq!((wire[3].body.is_some(), wire[3].duplicate_of), (false, 1));
        assert_eq!(from_wire(wire), envelopes);
        assert_eq!(from_wire(vec![RegistryEnvelope::default()]), []);
    }
}
