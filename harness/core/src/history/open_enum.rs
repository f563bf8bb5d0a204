//! Deserializes an internally tagged enum that has a variant for custom payloads.
//!
//! `#[serde(untagged)]` would buffer every record twice and replace precise errors with a generic one.

use std::{fmt, marker::PhantomData};

use serde::{
    Deserialize as _, Deserializer,
    de::{self, DeserializeSeed, MapAccess, value},
};
use serde_json::{Map, Value};

use super::custom::{Custom, Family};

/// An enum with built-in variants and one for custom payloads.
pub(super) trait OpenEnum: Sized {
    type Family: Family + ?Sized;

    fn from_built_in<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error>;
    /// Deserializes the built-in variant `tag` from the fields that follow the tag.
    fn from_tagged<'de, A: MapAccess<'de>>(tag: &'static str, fields: A) -> Result<Self, A::Error>;
    fn from_custom(payload: Custom<Self::Family>) -> Self;
}

pub(super) fn deserialize<'de, T: OpenEnum, D: Deserializer<'de>>(deserializer: D) -> Result<T, D::Error> {
    deserializer.deserialize_map(TagVisitor(PhantomData))
}

struct TagVisitor<T>(PhantomData<T>);

impl<'de, T: OpenEnum> de::Visitor<'de> for TagVisitor<T> {
    type Value = T;

    fn expecting(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "an object with the field `{}`", T::Family::TAG)
    }

    fn visit_map<A: MapAccess<'de>>(self, mut map: A) -> Result<T, A::Error> {
        let built_in = |tag: Option<&Value>| {
            let tag = tag?.as_str()?;
            T::Family::BUILT_IN.iter().copied().find(|known| *known == tag)
        };
        let Some(key) = map.next_key_seed(Known(&[T::Family::TAG]))? else {
            return Err(de::Error::missing_field(T::Family::TAG));
        };
        // The writer puts the tag first, so the common case needs no buffer.
        let (key, first) = match key {
            Err(other) => (other, map.next_value()?),
            Ok(key) => match map.next_value_seed(Known(T::Family::BUILT_IN))? {
                Ok(tag) => return T::from_tagged(tag, map),
                Err(custom) => (key.to_owned(), Value::String(custom)),
            },
        };
        let mut fields = Map::deserialize(value::MapAccessDeserializer::new(map))?;
        fields.insert(key, first);
        if built_in(fields.get(T::Family::TAG)).is_some() {
            return T::from_built_in(Value::Object(fields)).map_err(de::Error::custom);
        }
        Custom::decode(fields).map(T::from_custom)
    }
}

/// Reads a string, and allocates it only if it is not one of these.
struct Known<'a>(&'a [&'static str]);

impl<'de> DeserializeSeed<'de> for Known<'_> {
    type Value = Result<&'static str, String>;

    fn deserialize<D: Deserializer<'de>>(self, deserializer: D) -> Result<Self::Value, D::Error> {
        deserializer.deserialize_str(self)
    }
}

impl de::Visitor<'_> for Known<'_> {
    type Value = Result<&'static str, String>;

    fn expecting(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str("a string")
    }

    fn visit_str<E>(self, text: &str) -> Result<Self::Value, E> {
        Ok(self
            .0
            .iter()
            .copied()
            .find(|it| *it == text)
            .ok_or_else(|| text.to_owned()))
    }
}

/// Implements [`OpenEnum::from_tagged`] with serde's derived code, which copies all fields into a buffer first.
pub(super) fn buffered<'de, T: OpenEnum, A: MapAccess<'de>>(tag: &'static str, rest: A) -> Result<T, A::Error> {
    let (key, value) = (Some(T::Family::TAG), Some(tag));
    T::from_built_in(value::MapAccessDeserializer::new(WithTag { key, value, rest }))
}

/// Yields the tag that was already read, then the remaining fields.
struct WithTag<A> {
    key: Option<&'static str>,
    value: Option<&'static str>,
    rest: A,
}

impl<'de, A: MapAccess<'de>> MapAccess<'de> for WithTag<A> {
    type Error = A::Error;

    fn next_key_seed<K: DeserializeSeed<'de>>(&mut self, seed: K) -> Result<Option<K::Value>, A::Error> {
        match self.key.take() {
            Some(key) => seed.deserialize(value::BorrowedStrDeserializer::new(key)).map(Some),
            None => self.rest.next_key_seed(seed),
        }
    }

    fn next_value_seed<V: DeserializeSeed<'de>>(&mut self, seed: V) -> Result<V::Value, A::Error> {
        match self.value.take() {
            Some(tag) => seed.deserialize(value::BorrowedStrDeserializer::new(tag)),
            None => self.rest.next_value_seed(seed),
        }
    }
}
