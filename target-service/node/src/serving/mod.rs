//! Handles client calls, from the handle that accepts them to the streams that deliver messages.

pub(crate) mod answer;
pub(crate) mod api;
pub(crate) mod calls;
pub(crate) mod handle;
pub(crate) mod inbox;
pub(crate) mod ingress;
pub(crate) mod ingress_state;
pub(crate) mod proposer;
pub(crate) mod requests;
pub(crate) mod routes;
pub(crate) mod session_key;
pub(crate) mod sessions;
pub(crate) mod shard_map;
pub(crate) mod stamper;
pub(crate) mod streams;
pub(crate) mod user_calls;
pub(crate) mod verification;
pub(crate) mod waiters;
