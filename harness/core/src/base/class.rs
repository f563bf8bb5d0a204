//! Operation classes: the kinds of operation for which recovery is reported. Other crates add theirs with
//! [`register_class!`](crate::register_class).

use std::{cmp::Ordering, fmt, sync::LazyLock};

use serde::{Deserialize, Deserializer, Serialize, Serializer};

use super::{suggest::did_you_mean, text_value::deserialize_text};
use crate::registry::merge;

/// A class of operations. Classes are ordered as in reports, and constants of this type can be used in patterns.
#[derive(Clone, Copy, PartialEq, Eq, Hash)]
pub struct Class(&'static ClassInfo);

/// The definition of a class. Start from [`ClassInfo::DEFAULT`].
#[derive(Debug, PartialEq, Eq)]
pub struct ClassInfo {
    /// The position in reports, lowest first. Ties are ordered by name.
    pub rank: u16,
    /// The name in scenarios, histories, budgets and reports, in snake case.
    pub name: &'static str,
    /// What one operation does, as shown by `firedrill explain`.
    pub description: &'static str,
    /// What causes the operations.
    pub trigger: Trigger,
    /// Whether only the current owner of a shard can serve them.
    pub requires_owner: bool,
    /// Whether the tables that summarize and compare runs show the class.
    pub headline: bool,
    /// The class of most operations in a load of this class, if that is another one. Such a load is measured by it.
    pub mostly: Option<Class>,
}

impl std::hash::Hash for ClassInfo {
    fn hash<H: std::hash::Hasher>(&self, state: &mut H) {
        self.name.hash(state);
    }
}

impl ClassInfo {
    /// A scheduled class that is listed after the built-in ones. It needs a name and a description.
    pub const DEFAULT: Self = Self {
        rank: 1000,
        name: "",
        description: "",
        trigger: Trigger::Schedule,
        requires_owner: false,
        headline: false,
        mostly: None,
    };
}

/// What causes the operations of a class.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Trigger {
    /// The schedule of a load.
    Schedule,
    /// The workload's setup, for operations in session 0. The others belong to a load.
    Setup,
    /// A client that connects or reconnects.
    Connection,
    /// The harness, which gathers evidence for the checkers. Recovery is not measured.
    Check,
}

#[expect(non_upper_case_globals, reason = "they are used like enum variants")]
impl Class {
    /// Opening a session for a device.
    pub const LogIn: Self = Self::new(&ClassInfo {
        rank: 20,
        name: "log_in",
        description: "opening a session for a device",
        trigger: Trigger::Connection,
        requires_owner: true,
        ..ClassInfo::DEFAULT
    });
    /// Sending a message, until it is acknowledged.
    pub const Send: Self = Self::new(&ClassInfo {
        rank: 30,
        name: "send",
        description: "sending a message, from its scheduled time to its acknowledgement",
        requires_owner: true,
        headline: true,
        ..ClassInfo::DEFAULT
    });
    /// Delivering a message to one device. It is derived from sends and deliveries, not recorded as an operation.
    pub const Deliver: Self = Self::new(&ClassInfo {
        rank: 40,
        name: "deliver",
        description: "delivering a message, from its scheduled send time to its arrival on one recipient device",
        headline: true,
        ..ClassInfo::DEFAULT
    });
    /// Writing a key to a key-value store.
    pub const Put: Self = Self::new(&ClassInfo {
        rank: 200,
        name: "put",
        description: "writing a key to a key-value store",
        headline: true,
        ..ClassInfo::DEFAULT
    });
    /// Reading, writing or conditionally replacing the value of a key.
    pub const Register: Self = Self::new(&ClassInfo {
        rank: 205,
        name: "register",
        description: "a read, write or compare-and-set of one key",
        headline: true,
        ..ClassInfo::DEFAULT
    });
    /// A generic request for which only success or failure is known.
    pub const Request: Self = Self::new(&ClassInfo {
        rank: 210,
        name: "request",
        description: "a generic request, checked only for availability",
        headline: true,
        ..ClassInfo::DEFAULT
    });
    /// A write that a test performs and reports outside any schedule.
    pub const Write: Self = Self::new(&ClassInfo {
        rank: 220,
        name: "write",
        description: "a single write that a test reports, checked only for loss",
        trigger: Trigger::Check,
        ..ClassInfo::DEFAULT
    });
}

impl Class {
    /// Defines a class. Scenarios and histories can name it only if it is also registered.
    #[must_use]
    pub const fn new(info: &'static ClassInfo) -> Self {
        Self(info)
    }

    /// Returns the built-in and registered classes, in order.
    #[must_use]
    pub fn all() -> &'static [Self] {
        static ALL: LazyLock<Vec<Class>> = LazyLock::new(|| {
            let built_in = [
                Class::LogIn,
                Class::Send,
                Class::Deliver,
                Class::Put,
                Class::Register,
                Class::Request,
                Class::Write,
            ];
            let registered = inventory::iter::<Class>.into_iter().copied();
            let mut all = merge("operation class", built_in, registered, |class| class.name());
            all.sort();
            all
        });
        &ALL
    }

    /// Looks up a class by name.
    #[must_use]
    pub fn named(name: &str) -> Option<Self> {
        Self::all().iter().copied().find(|class| class.name() == name)
    }

    /// Returns the name used in scenarios, histories, budgets and reports.
    #[must_use]
    pub const fn name(self) -> &'static str {
        self.0.name
    }

    /// Returns the definition.
    #[must_use]
    pub const fn info(self) -> &'static ClassInfo {
        self.0
    }

    /// Returns whether an operation in `session` is part of a load, as opposed to setup, a reconnect or a check.
    #[must_use]
    pub const fn is_load(self, session: u64) -> bool {
        match self.0.trigger {
            Trigger::Schedule => true,
            Trigger::Setup => session != 0,
            Trigger::Connection | Trigger::Check => false,
        }
    }
}

inventory::collect!(Class);

/// Registers a constant [`Class`].
#[macro_export]
macro_rules! register_class {
    ($class:expr) => {
        $crate::registry::inventory::submit! { $class }
    };
}

impl Class {
    /// Returns whether both are the same class, in less time than `==`, which compares their whole definitions.
    #[inline]
    #[must_use]
    pub fn is(self, other: Self) -> bool {
        std::ptr::eq(self.0, other.0) || (self.0.rank == other.0.rank && self.0.name == other.0.name)
    }
}

impl Ord for Class {
    fn cmp(&self, other: &Self) -> Ordering {
        (self.0.rank, self.0.name).cmp(&(other.0.rank, other.0.name))
    }
}

impl PartialOrd for Class {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

/// A class that this program does not include.
#[derive(Debug, thiserror::Error)]
#[error("unknown class `{name}`; {hint}")]
pub struct UnknownClass {
    name: String,
    hint: String,
}

impl std::str::FromStr for Class {
    type Err = UnknownClass;

    fn from_str(name: &str) -> Result<Self, UnknownClass> {
        Self::named(name).ok_or_else(|| {
            let hint = did_you_mean(name, Self::all().iter().map(|class| class.name()));
            UnknownClass {
                name: name.to_owned(),
                hint,
            }
        })
    }
}

impl Default for Class {
    fn default() -> Self {
        Self::Send
    }
}

impl fmt::Display for Class {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(self.name())
    }
}

impl fmt::Debug for Class {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name())
    }
}

impl Serialize for Class {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_str(self.name())
    }
}

impl<'de> Deserialize<'de> for Class {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserialize_text(deserializer, "the name of an operation class")
    }
}

#[cfg(test)]
mod tests {
    use std::assert_matches;

    use super::*;

    const ENROL: Class = Class::new(&ClassInfo {
        rank: 25,
        name: "enrol",
        trigger: Trigger::Setup,
        ..ClassInfo::DEFAULT
    });
    register_class!(ENROL);

    #[test]
    fn class_name_matches_serialized_name() {
        for &class in Class::all() {
            assert_eq!(serde_json::to_value(class).unwrap(), class.name());
            assert_eq!(serde_json::from_value::<Class>(class.name().into()).unwrap(), class);
        }
    }

    #[test]
    fn registered_class_is_ordered_by_rank() {
        assert_matches!(Class::all(), [Class::LogIn, ENROL, Class::Send, ..]);
        assert!(ENROL.is_load(1) && !ENROL.is_load(0));
    }

    #[test]
    fn unregistered_class_is_rejected() {
        let error = serde_json::from_str::<Class>(r#""sned""#).unwrap_err().to_string();
        assert!(error.starts_with("unknown class `sned`; "), "{error}");
    }
}
