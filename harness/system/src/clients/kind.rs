//! The `client` key of a command system: the name of a built-in or registered client.

use std::borrow::Cow;

use firedrill_core::base::{UnknownName, deserialize_text, names_schema};
use schemars::{JsonSchema, Schema, SchemaGenerator};
use serde::{Deserialize, Deserializer, Serialize};

use super::{ClientInfo, all, find};

/// The client that sends load to a command system, by name.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
pub struct ClientKind(&'static str);

#[expect(non_upper_case_globals, reason = "used like the variants of an enum")]
impl ClientKind {
    /// Opens a TCP connection and waits for a response.
    pub const Tcp: Self = Self("tcp");
    /// HTTP requests.
    pub const Http: Self = Self("http");
    /// WebSocket messages.
    pub const WebSocket: Self = Self("websocket");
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
        find(self.0).is_some_and(|client| client.stores_items)
    }

    /// Returns whether it can ask nodes for the leader.
    #[must_use]
    pub fn reports_leader(self) -> bool {
        find(self.0).is_some_and(|client| client.status_probe.is_some())
    }
}

impl std::str::FromStr for ClientKind {
    type Err = UnknownName;

    fn from_str(name: &str) -> Result<Self, UnknownName> {
        UnknownName::find(name, all().iter().map(|client| client.name)).map(Self)
    }
}

impl<'de> Deserialize<'de> for ClientKind {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserialize_text(deserializer, "a name")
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
            all().iter().map(choice),
        )
    }
}
