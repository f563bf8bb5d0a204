//! The operations of a history.

use std::fmt;

/// What a key holds. It is displayed as EDN.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum Value {
    /// Nothing.
    #[default]
    Nil,
    /// An integer.
    Integer(i64),
    /// A string.
    Text(Box<str>),
    /// Anything else, in a canonical notation.
    Other(Box<str>),
}

/// What an operation did, with its result.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Action {
    /// Returned this value.
    Read(Value),
    /// Stored this value.
    Write(Value),
    /// Found the first value, and replaced it with the second.
    CompareAndSet(Value, Value),
    /// A compare-and-set found something other than this value, and changed nothing.
    Mismatch(Value),
    /// Added this to the end of a string. [`Value::Nil`] counts as empty.
    Append(Box<str>),
}

/// One operation on one key. Times have any unit. Two operations that share an instant are concurrent.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Operation {
    /// When it was sent.
    pub call: u64,
    /// When its result arrived. `None` if the outcome is unknown: it may take effect at any later time, or never.
    pub done: Option<u64>,
    /// What it did, or would do.
    pub action: Action,
    /// Who sent or served it, for display.
    pub origin: Box<str>,
}

impl Action {
    /// Returns the value that the key must hold before.
    pub(crate) const fn requires(&self) -> Option<&Value> {
        match self {
            Self::Read(value) | Self::CompareAndSet(value, _) => Some(value),
            _ => None,
        }
    }

    /// Returns the whole value that it stores.
    pub(crate) const fn stores(&self) -> Option<&Value> {
        match self {
            Self::Write(value) | Self::CompareAndSet(_, value) => Some(value),
            _ => None,
        }
    }

    /// Returns whether it leaves the key as it is.
    #[must_use]
    pub const fn is_read_only(&self) -> bool {
        matches!(self, Self::Read(_) | Self::Mismatch(_))
    }

    /// Returns whether its result depends on what the key holds.
    #[must_use]
    pub const fn observes(&self) -> bool {
        !matches!(self, Self::Write(_) | Self::Append(_))
    }
}

impl fmt::Display for Value {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Nil => f.write_str("nil"),
            Self::Integer(number) => write!(f, "{number}"),
            Self::Text(text) => write!(f, "{text:?}"),
            Self::Other(text) => f.write_str(text),
        }
    }
}

impl fmt::Display for Action {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Read(value) => write!(f, "read {value}"),
            Self::Write(value) => write!(f, "write {value}"),
            Self::CompareAndSet(from, to) => write!(f, "cas {from} to {to}"),
            Self::Mismatch(value) => write!(f, "cas did not find {value}"),
            Self::Append(text) => write!(f, "append {text:?}"),
        }
    }
}
