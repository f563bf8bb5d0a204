//! The `client` key of a command system: the name of a built-in or registered client.

use std::borrow::Cow;

use firedrill_core::base::did_you_mean;
use firedrill_system::clients::{self, ClientInfo};
use schemars::{JsonSchema, Schema, SchemaGenerator, json_schema};
use serde::{Deserialize, Deserializer, Serialize, de};

/// The client that sends load to a command system, by name.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
pub struct ClientKind(&'static str);

#[expect(non_upper_case_globals, reason = "used like the variants of an enum")]
impl ClientKind {
    /// Opens a TCP connection and waits for a response.
    pub const Tcp: Self = Self("tcp");
    /// HTTP requests.
    pub const Http: Self = Self("http");
    /// The gRPC health service.
    pub const GrpcHealth: Self = Self("grpc_health");
    /// The etcd API, which also reports the leader.
    pub const Etcd: Self = Self("etcd");
    /// Redis. If there are sentinels, the client asks them for the primary.
    pub const Redis: Self = Self("redis");
}

impl ClientKind {
    /// Refers to the client registered as `name`. Validation rejects an unknown name.
    #[must_use]
    pub const fn named(name: &'static str) -> Self {
        Self(name)
    }

    /// Returns the name used in scenario files.
    #[must_use]
    pub const fn name(self) -> &'static str {
        self.0
    }

    /// Returns whether it runs `put` loads rather than `request` loads.
    #[must_use]
    pub fn stores_items(self) -> bool {
        clients::find(self.0).is_some_and(|client| client.stores_items)
    }

    /// Returns whether it can ask nodes for the leader.
    #[must_use]
    pub fn reports_leader(self) -> bool {
        clients::find(self.0).is_some_and(|client| client.status_probe.is_some())
    }
}

impl std::str::FromStr for ClientKind {
    type Err = UnknownName;

    fn from_str(name: &str) -> Result<Self, UnknownName> {
        UnknownName::find(name, clients::all().iter().map(|client| client.name)).map(Self)
    }
}

/// A name that is not in a registry.
#[derive(Debug, thiserror::Error)]
#[error("unknown value `{name}`; {hint}")]
pub struct UnknownName {
    name: String,
    hint: String,
}

impl UnknownName {
    /// Returns the entry of `known` that equals `name`.
    pub(super) fn find(name: &str, known: impl Iterator<Item = &'static str> + Clone) -> Result<&'static str, Self> {
        known.clone().find(|known| *known == name).ok_or_else(|| Self {
            name: name.to_owned(),
            hint: did_you_mean(name, known.map(|known| -> &str { known })),
        })
    }
}

/// Parses a name inside a visitor, so that an error has the name's location.
pub(super) fn deserialize_name<'de, D, T>(deserializer: D) -> Result<T, D::Error>
where
    D: Deserializer<'de>,
    T: std::str::FromStr<Err = UnknownName>,
{
    struct NameVisitor<T>(std::marker::PhantomData<T>);
    impl<T: std::str::FromStr<Err = UnknownName>> de::Visitor<'_> for NameVisitor<T> {
        type Value = T;
        fn expecting(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
            f.write_str("a name")
        }
        fn visit_str<E: de::Error>(self, name: &str) -> Result<T, E> {
            name.parse().map_err(E::custom)
        }
    }
    deserializer.deserialize_str(NameVisitor(std::marker::PhantomData))
}

/// Returns the schema of a choice between names, each with its description.
pub(super) fn names_schema(description: &str, names: impl Iterator<Item = (&'static str, &'static str)>) -> Schema {
    let choice = |(name, description)| json_schema!({ "type": "string", "const": name, "description": description });
    json_schema!({ "description": description, "oneOf": names.map(choice).collect::<Vec<_>>() })
}

impl<'de> Deserialize<'de> for ClientKind {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserialize_name(deserializer)
    }
}

impl JsonSchema for ClientKind {
    fn schema_name() -> Cow<'static, str> {
        "ClientKind".into()
    }

    fn json_schema(_: &mut SchemaGenerator) -> Schema {
        let choice = |client: &ClientInfo| (client.name, client.description);
        names_schema(
            "The client that sends load to a command system.",
            clients::all().iter().map(choice),
        )
    }
}
