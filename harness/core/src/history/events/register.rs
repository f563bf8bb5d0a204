//! The records of a `register` load.

use serde::{Deserialize, Serialize};

use super::CustomSubject;
use crate::base::Nanos;

/// What to do with a key. Each value is written at most once in a run, and is from 1 to 2^63 - 1.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum RegisterCall {
    /// Return its value.
    Read,
    /// Store this value.
    Write(u64),
    /// Atomically store the second value if it holds the first.
    CompareAndSet(u64, u64),
}

/// The answer to a [`RegisterCall`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum RegisterReply {
    /// A read found this value, or no key. 0 stands for content that is not a number.
    Value(Option<u64>),
    /// The value was stored.
    Written,
    /// A compare-and-set found another value or no key, and changed nothing.
    Mismatch,
}

/// The subject of an operation of the class `register`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RegisterOperation {
    /// The key.
    pub key: String,
    /// The request.
    pub call: RegisterCall,
    /// The answer, if the attempt succeeded.
    pub reply: Option<RegisterReply>,
}

impl CustomSubject for RegisterOperation {}

/// A read of a key after the load. It is linearizable, or local if the load's reads were.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct FinalValue {
    /// The system.
    pub system: String,
    /// The key.
    pub key: String,
    /// The node that was asked. `None` if the client chose it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub node: Option<String>,
    /// When the read began.
    pub began: Nanos,
    /// When it ended.
    pub at: Nanos,
    /// Its answer.
    pub reply: RegisterReply,
}

crate::register_payload!(RegisterOperation as CustomSubject, "register");
crate::register_event!(FinalValue, "final_value");
