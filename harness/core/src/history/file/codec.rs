//! The records of a history file. See docs/history-format.md.
//!
//! A record is its kind (1 byte), the length of its body (4 bytes, little-endian) and the body. Frequent events are
//! written field by field in postcard's wire format, and are decoded in place so that their memory is reused. Any
//! change to their fields needs a new [`FORMAT`](crate::history::FORMAT).

use std::{collections::BTreeMap, convert::Infallible, io, mem, sync::Arc};

use postcard::{DeserializerError, SerializerError, UnexpectedEnd, de_flavors::Slice, ser_flavors::ExtendFlavor};
use serde::{Deserialize, Serialize};

use crate::{
    base::{Class, Nanos, UnknownClass},
    history::{
        Custom, Delivered, Event, Family, GroupStatus, Move, MovePhase, NodeStatus, Notification, Observed, Operation,
        Outcome, Placement, ReadBack, ReadItem, ReplicaChecksums, SessionChange, SessionEvent, ShardHandoff, Subject,
    },
};

/// The size of a record's kind and length.
pub(crate) const PREFIX_BYTES: usize = 5;
/// The kind of the header, and of every event that has no binary form.
pub(crate) const JSON: u8 = 1;
/// The kind of the closing record.
pub(crate) const CLOSING: u8 = 2;

/// Why a record is not an event.
#[derive(Debug, thiserror::Error)]
#[error(transparent)]
pub struct RecordError(Box<Problem>);

#[derive(Debug, thiserror::Error)]
enum Problem {
    #[error("unknown record kind {0}")]
    Kind(u8),
    #[error("unknown variant {1} of `{0}`")]
    Variant(&'static str, u8),
    #[error("{0} bytes follow the last field")]
    Trailing(usize),
    #[error("a map has the key `{0}` twice")]
    DuplicateKey(String),
    #[error("invalid or missing field: {0}")]
    Field(#[from] DeserializerError<UnexpectedEnd, Infallible>),
    #[error("invalid text: {0}")]
    Text(#[from] std::str::Utf8Error),
    #[error("cannot encode a field: {0}")]
    Encode(#[from] SerializerError<Infallible, Infallible>),
    #[error(transparent)]
    Json(#[from] serde_json::Error),
    #[error(transparent)]
    Class(#[from] UnknownClass),
}

#[cold]
fn error(problem: impl Into<Problem>) -> RecordError {
    RecordError(Box::new(problem.into()))
}

type Result<T = ()> = std::result::Result<T, RecordError>;
type Output = postcard::Serializer<ExtendFlavor<Vec<u8>>>;
type Input<'a> = postcard::Deserializer<'a, Slice<'a>>;

/// Appends a record whose body `write` appends. After an error, `out` is as it was.
pub(crate) fn append_record(
    out: &mut Vec<u8>,
    kind: u8,
    write: impl FnOnce(&mut Vec<u8>) -> io::Result<()>,
) -> io::Result<()> {
    let start = out.len();
    out.extend_from_slice(&[kind, 0, 0, 0, 0]);
    let body = out.len();
    let length = write(out).and_then(|()| u32::try_from(out.len() - body).map_err(io::Error::other));
    let length = length.inspect_err(|_| out.truncate(start))?;
    out[start + 1..body].copy_from_slice(&length.to_le_bytes());
    Ok(())
}

/// Returns the kind and the length of the body of the record that `bytes` starts with.
pub(crate) fn parse_prefix(bytes: &[u8]) -> Option<(u8, usize)> {
    let [kind, length @ ..] = *bytes.first_chunk::<PREFIX_BYTES>()?;
    Some((kind, u32::from_le_bytes(length) as usize))
}

/// Appends a JSON record.
pub(crate) fn append_json(out: &mut Vec<u8>, value: &impl Serialize) -> io::Result<()> {
    append_record(out, JSON, |out| Ok(serde_json::to_writer(out, value)?))
}

/// Returns a JSON record with this body, which need not be valid.
pub(crate) fn json_record(body: &[u8]) -> Vec<u8> {
    let mut record = Vec::new();
    append_record(&mut record, JSON, |out| io::Write::write_all(out, body)).expect("the body is below 4 GiB");
    record
}

/// Returns the body of the closing record.
pub(crate) fn closing_body(events: u64, hash: u64) -> Vec<u8> {
    [events.to_le_bytes(), hash.to_le_bytes()].concat()
}

fn append_binary(out: &mut Vec<u8>, kind: u8, value: &impl Field) -> io::Result<()> {
    append_record(out, kind, |out| {
        let mut serializer = Output::from_flavor(ExtendFlavor::new(mem::take(out)));
        let written = value.encode(&mut serializer);
        *out = serializer.finalize().map_err(io::Error::other)?;
        written.map_err(io::Error::other)
    })
}

/// Assigns record kinds to the events that have a binary form.
macro_rules! binary_events {
    ($($kind:literal => $variant:ident),+) => {
        /// Appends the record of an event. Fails if a custom payload could not be read back.
        pub(crate) fn append_event(out: &mut Vec<u8>, event: &Event) -> io::Result<()> {
            match event {
                $(Event::$variant(it) => append_binary(out, $kind, it),)+
                other => append_json(out, other),
            }
        }

        /// Decodes records into the previous event of the same kind.
        #[derive(Default)]
        pub(crate) struct Decoder([Option<Event>; 1 + [JSON, CLOSING, $($kind),+].len()]);

        impl Decoder {
            pub(crate) fn decode(&mut self, kind: u8, body: &[u8]) -> Result<&Event> {
                let slot = self.0.get_mut(usize::from(kind)).ok_or_else(|| error(Problem::Kind(kind)))?;
                let mut input = Input::from_bytes(body);
                match (kind, &mut *slot) {
                    (JSON, _) => return Ok(slot.insert(serde_json::from_slice(body).map_err(error)?)),
                    $(
                        ($kind, Some(Event::$variant(it))) => it.decode_into(&mut input)?,
                        ($kind, _) => *slot = Some(Event::$variant(Field::decode(&mut input)?)),
                    )+
                    _ => return Err(error(Problem::Kind(kind))),
                }
                match input.finalize().map_err(error)?.len() {
                    0 => Ok(slot.as_ref().expect("it was just decoded")),
                    trailing => Err(error(Problem::Trailing(trailing))),
                }
            }
        }
    };
}

binary_events!(3 => Op, 4 => Delivered, 5 => Notification, 6 => Session, 7 => Observed, 8 => Read);

/// A value with a binary form. The derived serde code cannot be used: it skips fields and names variants, for JSON.
trait Field: Sized {
    fn encode(&self, out: &mut Output) -> Result;

    fn decode(input: &mut Input<'_>) -> Result<Self>;

    /// Like [`Field::decode`], but reuses the memory of `self`.
    #[inline]
    fn decode_into(&mut self, input: &mut Input<'_>) -> Result {
        *self = Self::decode(input)?;
        Ok(())
    }
}

#[inline]
fn put(out: &mut Output, value: &(impl Serialize + ?Sized)) -> Result {
    value.serialize(out).map_err(error)
}

#[inline]
fn take<'a, T: Deserialize<'a>>(input: &mut Input<'a>) -> Result<T> {
    T::deserialize(input).map_err(error)
}

/// Implements [`Field`] for a struct. The fields after `;` are hashes, which take 8 bytes instead of a varint's 10.
/// A field that is not listed is a compile error.
macro_rules! fields {
    ($($name:ident { $($field:ident),+ $(; $($hash:ident),+)? })+) => {$(
        impl Field for $name {
            fn encode(&self, out: &mut Output) -> Result {
                $(self.$field.encode(out)?;)+
                $($(put(out, &self.$hash.to_le_bytes())?;)+)?
                Ok(())
            }

            fn decode(input: &mut Input<'_>) -> Result<Self> {
                Ok(Self {
                    $($field: Field::decode(input)?,)+
                    $($($hash: u64::from_le_bytes(take(input)?),)+)?
                })
            }

            fn decode_into(&mut self, input: &mut Input<'_>) -> Result {
                $(self.$field.decode_into(input)?;)+
                $($(self.$hash = u64::from_le_bytes(take(input)?);)+)?
                Ok(())
            }
        }
    )+};
}

/// Like [`fields`], for an enum. The number of the variant precedes its fields.
macro_rules! variants {
    ($name:ident {
        $($tag:literal => $variant:ident { $($field:ident),* $(; $hash:ident)? })+
        $(; $custom_tag:literal => $custom:ident)?
    }) => {
        impl $name {
            fn decode_variant(tag: u8, input: &mut Input<'_>) -> Result<Self> {
                Ok(match tag {
                    $($tag => Self::$variant {
                        $($field: Field::decode(input)?,)*
                        $($hash: u64::from_le_bytes(take(input)?),)?
                    },)+
                    $($custom_tag => Self::$custom(Field::decode(input)?),)?
                    _ => return Err(error(Problem::Variant(stringify!($name), tag))),
                })
            }
        }

        impl Field for $name {
            fn encode(&self, out: &mut Output) -> Result {
                match self {
                    $(Self::$variant { $($field,)* $($hash)? } => {
                        u8::encode(&$tag, out)?;
                        $($field.encode(out)?;)*
                        $(put(out, &$hash.to_le_bytes())?;)?
                    })+
                    $(Self::$custom(payload) => {
                        u8::encode(&$custom_tag, out)?;
                        payload.encode(out)?;
                    })?
                }
                Ok(())
            }

            fn decode(input: &mut Input<'_>) -> Result<Self> {
                Self::decode_variant(take(input)?, input)
            }

            fn decode_into(&mut self, input: &mut Input<'_>) -> Result {
                match (take(input)?, self) {
                    $(($tag, Self::$variant { $($field,)* $($hash)? }) => {
                        $($field.decode_into(input)?;)*
                        $(*$hash = u64::from_le_bytes(take(input)?);)?
                    })+
                    (tag, other) => *other = Self::decode_variant(tag, input)?,
                }
                Ok(())
            }
        }
    };
}

/// Implements [`Field`] for types that own no memory and whose serde form suits postcard.
macro_rules! scalars {
    ($($name:ty),+) => {$(
        impl Field for $name {
            #[inline]
            fn encode(&self, out: &mut Output) -> Result {
                put(out, self)
            }

            #[inline]
            fn decode(input: &mut Input<'_>) -> Result<Self> {
                take(input)
            }
        }
    )+};
}

scalars!(bool, u8, u32, u64, usize, f64, Nanos, Outcome, MovePhase);

fields! {
    Operation {
        system, class, attempt, last, probe, traced, outcome, error, groups, node, answered_by, shard,
        id, session, intended, sent, done, subject
    }
    Delivered {
        system, repeated_on_wire, device, connection, incarnation, session, user, sequence, at,
        log, position, author, item; hash
    }
    Notification { system, repeated_on_wire, device, connection, incarnation, session, user, sequence, at, notice }
    SessionEvent { system, device, session, user, at, change }
    Observed { system, node, at, requested, status }
    NodeStatus { groups, backlog, placement, release, gauges }
    GroupStatus { group, leader, term, term_inferred, in_sync, commit, applied; digest }
    Placement { epoch, moves, hand_overs, successors }
    Move { id, group, from, to, phase, compared }
    ReplicaChecksums { index; source, target }
    ShardHandoff { id, from, to, records; source, target }
    ReadBack { system, log, complete, after, began, ended, items, changes }
    ReadItem { position, author, item; hash }
}

variants!(Subject {
    0 => Nothing {}
    1 => Device { user, device, session }
    2 => Item { item, log, author, recipients, group, client_id, position, repeated; hash };
    3 => Custom
});

variants!(SessionChange {
    0 => Connected { connection, after }
    1 => Lost { reason }
    2 => Current { sequence, incarnation }
    3 => Paused {}
    4 => Resumed {}
    5 => Fenced {}
    6 => Held {}
    7 => Released {}
});

fn utf8(bytes: &[u8]) -> Result<&str> {
    str::from_utf8(bytes).map_err(error)
}

impl Field for String {
    fn encode(&self, out: &mut Output) -> Result {
        put(out, self)
    }

    fn decode(input: &mut Input<'_>) -> Result<Self> {
        take(input).map(str::to_owned)
    }

    #[inline]
    fn decode_into(&mut self, input: &mut Input<'_>) -> Result {
        // Most strings repeat, and comparing is cheaper than validating.
        let bytes: &[u8] = take(input)?;
        if bytes != self.as_bytes() {
            self.clear();
            self.push_str(utf8(bytes)?);
        }
        Ok(())
    }
}

impl Field for Class {
    fn encode(&self, out: &mut Output) -> Result {
        put(out, self.name())
    }

    fn decode(input: &mut Input<'_>) -> Result<Self> {
        take::<&str>(input)?.parse().map_err(error)
    }

    fn decode_into(&mut self, input: &mut Input<'_>) -> Result {
        let bytes: &[u8] = take(input)?;
        if bytes != self.name().as_bytes() {
            *self = utf8(bytes)?.parse().map_err(error)?;
        }
        Ok(())
    }
}

impl<F: Family + ?Sized> Field for Custom<F> {
    fn encode(&self, out: &mut Output) -> Result {
        put(out, &serde_json::to_string(self).map_err(error)?)
    }

    fn decode(input: &mut Input<'_>) -> Result<Self> {
        serde_json::from_str(take(input)?).map_err(error)
    }
}

impl<T: Field + Clone> Field for Arc<T> {
    fn encode(&self, out: &mut Output) -> Result {
        T::encode(self, out)
    }

    fn decode(input: &mut Input<'_>) -> Result<Self> {
        T::decode(input).map(Self::new)
    }

    fn decode_into(&mut self, input: &mut Input<'_>) -> Result {
        Self::make_mut(self).decode_into(input)
    }
}

impl<T: Field> Field for Option<T> {
    #[inline]
    fn encode(&self, out: &mut Output) -> Result {
        self.is_some().encode(out)?;
        self.as_ref().map_or(Ok(()), |value| value.encode(out))
    }

    #[inline]
    fn decode(input: &mut Input<'_>) -> Result<Self> {
        bool::decode(input)?.then(|| T::decode(input)).transpose()
    }

    #[inline]
    fn decode_into(&mut self, input: &mut Input<'_>) -> Result {
        match (take(input)?, self) {
            (true, Some(value)) => value.decode_into(input)?,
            (true, none) => *none = Some(T::decode(input)?),
            (false, any) => *any = None,
        }
        Ok(())
    }
}

impl<T: Field> Field for Vec<T> {
    fn encode(&self, out: &mut Output) -> Result {
        self.len().encode(out)?;
        self.iter().try_for_each(|value| value.encode(out))
    }

    fn decode(input: &mut Input<'_>) -> Result<Self> {
        let mut values = Self::new();
        values.decode_into(input).map(|()| values)
    }

    fn decode_into(&mut self, input: &mut Input<'_>) -> Result {
        let length = take(input)?;
        self.truncate(length);
        self.iter_mut().try_for_each(|value| value.decode_into(input))?;
        // The length is untrusted, so nothing is reserved. Every value consumes input, which bounds the loop.
        while self.len() < length {
            self.push(T::decode(input)?);
        }
        Ok(())
    }
}

impl<T: Field> Field for BTreeMap<String, T> {
    fn encode(&self, out: &mut Output) -> Result {
        self.len().encode(out)?;
        self.iter()
            .try_for_each(|(key, value)| key.encode(out).and_then(|()| value.encode(out)))
    }

    fn decode(input: &mut Input<'_>) -> Result<Self> {
        let mut entries = Self::new();
        entries.decode_into(input).map(|()| entries)
    }

    /// Keeps the entries up to the first key that differs.
    fn decode_into(&mut self, input: &mut Input<'_>) -> Result {
        let (length, mut kept, mut new_key) = (take(input)?, 0, None);
        for (old_key, value) in self.iter_mut().take(length) {
            let key: &[u8] = take(input)?;
            if key != old_key.as_bytes() {
                new_key = Some(key);
                break;
            }
            value.decode_into(input)?;
            kept += 1;
        }
        while self.len() > kept {
            self.pop_last();
        }
        for _ in kept..length {
            let key = utf8(new_key.take().map_or_else(|| take(input), Ok)?)?;
            if self.insert(key.to_owned(), T::decode(input)?).is_some() {
                return Err(error(Problem::DuplicateKey(key.to_owned())));
            }
        }
        Ok(())
    }
}
