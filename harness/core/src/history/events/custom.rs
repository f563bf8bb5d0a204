//! Payloads whose types an extension defines: events, operation subjects, notices and log entries.
//!
//! A payload is stored as a JSON object whose tag field names its type. A history with an unregistered tag cannot be
//! read, because checkers would otherwise ignore part of it.

use std::{
    any::{Any, TypeId},
    fmt::Debug,
    sync::{Arc, LazyLock},
};

use serde::{
    Deserialize, Deserializer, Serialize, Serializer,
    de::{self, DeserializeOwned},
    ser::{self, SerializeMap as _},
};
use serde_json::{Map, Value};

use super::ReadItem;
use crate::{base::Nanos, registry::merge};

/// Registers a payload type under the tag values that identify it in a history.
///
/// The second argument is [`CustomEvent`], [`CustomSubject`], [`CustomNotice`] or [`CustomChange`]. A struct has one
/// tag value, which is added when it is written. An enum writes the tag itself with `#[serde(tag = "..")]`, and lists
/// the value of each variant.
///
/// ```
/// use firedrill_core::{
///     base::Nanos,
///     history::{CustomEvent, Event, register_payload},
/// };
///
/// #[derive(Clone, Debug, PartialEq, serde::Serialize, serde::Deserialize)]
/// struct QueueDepth {
///     at: Nanos,
///     system: String,
///     depth: u64,
/// }
///
/// impl CustomEvent for QueueDepth {
///     fn at(&self) -> Nanos {
///         self.at
///     }
///
///     fn system(&self) -> &str {
///         &self.system
///     }
/// }
///
/// register_payload!(QueueDepth as CustomEvent, "queue_depth");
///
/// let event = Event::custom(QueueDepth { at: Nanos(1), system: "main".into(), depth: 7 });
/// assert_eq!(event.get::<QueueDepth>().map(|it| it.depth), Some(7));
/// ```
#[macro_export]
macro_rules! register_payload {
    ($type:ty as $family:ident, $($tag:literal),+ $(,)?) => {
        $crate::registry::inventory::submit! {
            $crate::history::PayloadType::<dyn $crate::history::$family>::of::<$type>(&[$($tag),+])
        }
    };
}

/// Implements [`CustomEvent`] for a struct with the fields `at` and `system`, and registers the struct under `tag`. For example:
/// `register_event!(LateAck, "late_ack")`. Use [`register_payload!`] to override other methods of the trait.
#[macro_export]
macro_rules! register_event {
    ($type:ty, $tag:literal) => {
        impl $crate::history::CustomEvent for $type {
            fn at(&self) -> $crate::base::Nanos {
                self.at
            }

            fn system(&self) -> &str {
                &self.system
            }
        }

        $crate::register_payload!($type as CustomEvent, $tag);
    };
}

/// An event that a system or workload defines. Its tag field is `type`.
pub trait CustomEvent: Payload {
    /// Returns the time of the event. For a request, this is when it ended.
    fn at(&self) -> Nanos;

    /// Returns the name of the system that it belongs to.
    fn system(&self) -> &str;

    /// Returns when the request was sent, if the event records one. Indexed events are sorted by this time.
    fn began(&self) -> Nanos {
        self.at()
    }

    /// Estimates the memory that the event uses, in bytes, for the recorder's limit.
    fn size_estimate(&self) -> usize {
        256
    }

    /// Returns the items that a client read, if any. They count as observed, like delivered items.
    fn client_read(&self) -> Option<ClientRead<'_>> {
        None
    }

    /// Returns whether the system reported itself healthy, if the event is a poll of such a report. The `all_clear`
    /// metric is computed from these.
    fn all_clear(&self) -> Option<bool> {
        None
    }
}

/// Items that a client read from a log.
#[derive(Clone, Copy, Debug)]
pub struct ClientRead<'a> {
    /// The reader's account.
    pub user: u64,
    /// The reader's device.
    pub device: u32,
    /// The log.
    pub log: &'a str,
    /// The items.
    pub items: &'a [ReadItem],
}

/// The details of an operation that a workload defines. Its tag field is `kind`.
pub trait CustomSubject: Payload {
    /// Returns the log that the operation writes to, if any.
    fn log(&self) -> Option<&str> {
        None
    }
}

/// The content of a stream entry that is not a message. Its tag field is `says`.
pub trait CustomNotice: Payload {}

/// An entry of a log that is not an item, such as a change to its subscribers. Its tag field is `kind`.
pub trait CustomChange: Payload {}

/// A value that can be stored in a history. Implemented for every type that is `Debug`, `PartialEq` and `Serialize`.
pub trait Payload: Any + Debug + Send + Sync {
    #[doc(hidden)]
    fn as_any(&self) -> &dyn Any;
    #[doc(hidden)]
    fn as_any_mut(&mut self) -> &mut dyn Any;
    #[doc(hidden)]
    fn equals(&self, other: &dyn Any) -> bool;
    #[doc(hidden)]
    fn to_json(&self) -> serde_json::Result<Value>;
}

impl<T: Any + Debug + PartialEq + Serialize + Send + Sync> Payload for T {
    fn as_any(&self) -> &dyn Any {
        self
    }

    fn as_any_mut(&mut self) -> &mut dyn Any {
        self
    }

    fn equals(&self, other: &dyn Any) -> bool {
        other.downcast_ref::<T>() == Some(self)
    }

    fn to_json(&self) -> serde_json::Result<Value> {
        serde_json::to_value(self)
    }
}

/// A payload of any registered type. `F` is one of the four `Custom*` traits, as `dyn`. Create it with `into()`.
#[derive(Debug)]
pub struct Custom<F: ?Sized>(Arc<F>);

impl<F: Family + ?Sized> Custom<F> {
    /// Returns the payload if it is a `T`.
    #[must_use]
    pub fn get<T: Any>(&self) -> Option<&T> {
        F::as_any(&self.0).downcast_ref()
    }

    /// Returns the payload for modification if it is a `T`.
    pub fn get_mut<T: Any + Clone + Into<Self>>(&mut self) -> Option<&mut T> {
        if Arc::strong_count(&self.0) > 1 {
            *self = self.get::<T>()?.clone().into();
        }
        F::as_any_mut(Arc::get_mut(&mut self.0)?).downcast_mut()
    }

    /// Decodes an object that includes its tag field.
    pub(super) fn decode<E: de::Error>(fields: Map<String, Value>) -> Result<Self, E> {
        let tag = fields.get(F::TAG).and_then(Value::as_str);
        let tag = tag.ok_or_else(|| E::missing_field(F::TAG))?;
        let Some(known) = F::types().iter().find(|it| it.tags.contains(&tag)) else {
            return Err(E::custom(format_args!(
                "unknown {} `{tag}`; if an extension recorded it, use a program that includes the extension",
                F::WHAT
            )));
        };
        (known.decode)(Value::Object(fields)).map_err(E::custom)
    }
}

impl<F: ?Sized> std::ops::Deref for Custom<F> {
    type Target = F;

    fn deref(&self) -> &F {
        &self.0
    }
}

impl<F: ?Sized> Clone for Custom<F> {
    fn clone(&self) -> Self {
        Self(Arc::clone(&self.0))
    }
}

impl<F: Family + ?Sized> PartialEq for Custom<F> {
    fn eq(&self, other: &Self) -> bool {
        F::equals(&self.0, F::as_any(&other.0))
    }
}

impl<F: Family + ?Sized> Serialize for Custom<F> {
    /// Fails if the result could not be read back.
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let error = |problem: &str| -> S::Error { ser::Error::custom(format_args!("{:?} {problem}", self.0)) };
        let type_id = Any::type_id(F::as_any(&self.0));
        let known = F::types().iter().find(|it| (it.type_id)() == type_id);
        let known = known.ok_or_else(|| error("has an unregistered type; use `register_payload!`"))?;
        let Value::Object(mut fields) = F::to_json(&self.0).map_err(<S::Error as ser::Error>::custom)? else {
            return Err(error("does not serialize as an object"));
        };
        let tag = match (fields.remove(F::TAG), known.tags) {
            (None, [only]) => Some(only),
            (own, tags) => tags
                .iter()
                .find(|tag| own.as_ref().and_then(Value::as_str) == Some(**tag)),
        };
        let tag = tag.ok_or_else(|| error("does not write one of its registered tags"))?;
        let mut map = serializer.serialize_map(Some(fields.len() + 1))?;
        map.serialize_entry(F::TAG, tag)?;
        for (key, value) in &fields {
            map.serialize_entry(key, value)?;
        }
        map.end()
    }
}

impl<'de, F: Family + ?Sized> Deserialize<'de> for Custom<F> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        Self::decode(Map::deserialize(deserializer)?)
    }
}

/// An entry of the registry. Use [`register_payload!`](crate::register_payload).
#[doc(hidden)]
pub struct PayloadType<F: ?Sized> {
    tags: &'static [&'static str],
    type_id: fn() -> TypeId,
    decode: fn(Value) -> serde_json::Result<Custom<F>>,
}

impl<F: ?Sized> PayloadType<F> {
    #[must_use]
    pub const fn of<T: Any + DeserializeOwned + Into<Custom<F>>>(tags: &'static [&'static str]) -> Self {
        Self {
            tags,
            type_id: TypeId::of::<T>,
            decode: |json| serde_json::from_value::<T>(json).map(Into::into),
        }
    }
}

/// The place in a history where a payload is stored.
#[doc(hidden)]
pub trait Family: Payload {
    /// The name of the place, for messages.
    const WHAT: &'static str;
    /// The tag field.
    const TAG: &'static str;
    /// The tag values that the core uses in this place.
    const BUILT_IN: &'static [&'static str];

    /// Returns the registered types. Panics if two use the same tag value.
    fn types() -> &'static [&'static PayloadType<Self>];
}

macro_rules! family {
    ($family:ident, $what:literal, $tag:literal, $built_in:expr) => {
        inventory::collect!(PayloadType<dyn $family>);

        impl<T: $family> From<T> for Custom<dyn $family> {
            fn from(payload: T) -> Self {
                Self(Arc::new(payload))
            }
        }

        impl Family for dyn $family {
            const WHAT: &'static str = $what;
            const TAG: &'static str = $tag;
            const BUILT_IN: &'static [&'static str] = $built_in;

            fn types() -> &'static [&'static PayloadType<Self>] {
                static TYPES: LazyLock<Vec<&'static PayloadType<dyn $family>>> = LazyLock::new(|| {
                    let types: Vec<_> = inventory::iter::<PayloadType<dyn $family>>.into_iter().collect();
                    let tags = types.iter().flat_map(|it| it.tags);
                    merge($what, <dyn $family as Family>::BUILT_IN, tags, |tag| **tag);
                    types
                });
                &TYPES
            }
        }
    };
}

family!(
    CustomEvent,
    "event type",
    "type",
    &[
        "op",
        "delivered",
        "notification",
        "session",
        "observed",
        "read",
        "health_check",
        "host",
        "phase",
        "fault",
        "migration",
        "process",
        "harness",
        "violation",
    ]
);
family!(CustomSubject, "subject", "kind", &["item", "nothing", "device"]);
family!(CustomNotice, "notice", "kind", &[]);
family!(CustomChange, "log entry", "kind", &[]);
