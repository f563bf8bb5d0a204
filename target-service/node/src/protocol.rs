//! The protocol versions that a node, its callers and its peers support. `admin/versions.rs` describes them.

use std::{collections::BTreeMap, fmt, time::Duration};

use serde::{Deserialize, Serialize};

use crate::{
    config_error::{ConfigError, require},
    serving::answer::{Answer, Reason, Refusal},
};

/// The header in which callers and nodes announce their protocol versions.
pub const PROTOCOL_HEADER: &str = "chat-protocol";

/// A range of supported protocol versions.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Protocols {
    pub(crate) least: u32,
    pub(crate) most: u32,
}

impl Protocols {
    /// All versions that this program supports.
    pub const ALL: Self = Self { least: 1, most: 2 };
    /// Version 1 only. The default for a party that announces nothing.
    pub const FIRST: Self = Self { least: 1, most: 1 };

    /// Creates the range from `least` to `most`. Returns `None` if it is empty or includes 0.
    #[must_use]
    pub const fn new(least: u32, most: u32) -> Option<Self> {
        if least == 0 || least > most {
            return None;
        }
        Some(Self { least, most })
    }

    /// Returns the highest version in the range.
    #[must_use]
    pub const fn most(self) -> u32 {
        self.most
    }

    /// Returns the lowest version in the range.
    #[must_use]
    pub const fn least(self) -> u32 {
        self.least
    }

    /// Returns the highest version in both ranges.
    #[must_use]
    pub fn shared(self, other: Self) -> Option<u32> {
        let most = self.most.min(other.most);
        (most >= self.least.max(other.least)).then_some(most)
    }

    /// Negotiates the version between a caller with this range and a server with `own`.
    ///
    /// # Errors
    /// Fails if they have no version in common.
    pub fn negotiate(self, own: Self) -> Answer<u32> {
        self.shared(own).ok_or_else(|| {
            let message = format!("no common protocol version: the caller supports {self}, this node supports {own}");
            Refusal::new(Reason::UnsupportedVersion, message)
        })
    }

    /// Parses a header value such as `2` or `1-2`.
    #[must_use]
    pub fn parse(text: &str) -> Option<Self> {
        let (least, most) = text.split_once('-').unwrap_or((text, text));
        let number = |text: &str| {
            let digits = !text.is_empty() && text.len() <= 9 && text.bytes().all(|byte| byte.is_ascii_digit());
            digits.then(|| text.parse().ok())?
        };
        Self::new(number(least)?, number(most)?)
    }
}

impl Default for Protocols {
    fn default() -> Self {
        Self::FIRST
    }
}

impl fmt::Display for Protocols {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.least == self.most {
            true => write!(f, "{}", self.most),
            false => write!(f, "{}-{}", self.least, self.most),
        }
    }
}

/// The build that a node emulates. Every binary contains all builds, so any node can be switched to any of them.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum Build {
    /// The working build.
    #[default]
    #[serde(rename = "good")]
    Good,
    /// A version 2 build in which sending fails while the app still opens. Version 1 sends use the old path and
    /// succeed.
    #[serde(rename = "2-bad")]
    SecondBad,
}

impl Build {
    /// Returns the name used in the configuration and the status.
    #[must_use]
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Good => "good",
            Self::SecondBad => "2-bad",
        }
    }
}

/// A node's protocol version settings.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct Versions {
    /// The highest version that the node supports: 1 or 2.
    pub protocol: u32,
    /// The build to emulate.
    pub build: Build,
    /// Whether shards led by this node upgrade to the highest version that all their members support. This is
    /// irreversible.
    pub finalize: bool,
}

impl Default for Versions {
    fn default() -> Self {
        Self {
            protocol: Protocols::ALL.most,
            build: Build::Good,
            finalize: true,
        }
    }
}

impl Versions {
    /// Returns the supported range.
    #[must_use]
    pub fn speaks(&self) -> Protocols {
        Protocols {
            least: Protocols::ALL.least,
            most: self.protocol.clamp(Protocols::ALL.least, Protocols::ALL.most),
        }
    }

    /// Returns the release name: the build's name, or the protocol version for the good build.
    #[must_use]
    pub fn release(&self) -> String {
        match self.build {
            Build::Good => self.protocol.to_string(),
            build => build.as_str().to_owned(),
        }
    }

    pub(crate) fn check(&self) -> Result<(), ConfigError> {
        let known = (1..=Protocols::ALL.most).contains(&self.protocol);
        require(known, "versions.protocol", self.protocol, "1 or 2")?;
        let valid = self.build != Build::SecondBad || self.protocol == 2;
        let remedy = "a build of version 2 needs versions.protocol = 2";
        require(valid, "versions.build", format!("{:?}", self.build.as_str()), remedy)
    }
}

/// The versions that each peer last announced, and when.
#[derive(Debug, Default)]
pub(crate) struct PeerVersions {
    pub(crate) announced: BTreeMap<u64, (Protocols, Duration)>,
}

/// How long an announcement is valid. A silent peer may have restarted with another version.
const ANNOUNCEMENT_TTL: Duration = Duration::from_secs(5);

impl PeerVersions {
    /// Returns the highest version that a peer supports, or `None` without a recent announcement.
    pub(crate) fn most(&self, peer: u64, now: Duration) -> Option<u32> {
        let (announced, at) = self.announced.get(&peer)?;
        (now.saturating_sub(*at) < ANNOUNCEMENT_TTL).then_some(announced.most)
    }

    /// Forgets a peer whose process exited, since it may restart with another version.
    pub(crate) fn forget(&mut self, peer: u64) {
        self.announced.remove(&peer);
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn range_round_trips_through_header(least in 1u32..1000, more in 0u32..1000) {
            let range = Protocols::new(least, least + more).unwrap();
            prop_assert_eq!(Protocols::parse(&range.to_string()), Some(range));
        }

        #[test]
        fn shared_version_is_highest_in_both_ranges(a in (1u32..6, 0u32..4), b in (1u32..6, 0u32..4)) {
            let (a, b) = (Protocols::new(a.0, a.0 + a.1).unwrap(), Protocols::new(b.0, b.0 + b.1).unwrap());
            let speaks = |range: Protocols, version| (range.least..=range.most).contains(&version);
            let best = (1..20).rev().find(|version| speaks(a, *version) && speaks(b, *version));
            prop_assert_eq!(a.shared(b), best);
        }

        #[test]
        fn parse_accepts_exactly_the_valid_ranges(least in 0u32..5, most in 0u32..5) {
            let parsed = Protocols::parse(&format!("{least}-{most}")).map(|range| (range.least, range.most));
            prop_assert_eq!(parsed, (1..=most).contains(&least).then_some((least, most)));
        }
    }

    #[test]
    fn parse_rejects_invalid_ranges() {
        for text in ["", "0", "2-1", "1-", "-2", "1-2-3", "+1", "a", "1 2", "99999999999"] {
            assert_eq!(Protocols::parse(text), None, "{text:?}");
        }
    }

    #[test]
    fn bad_build_requires_version_2() {
        let bad = Versions {
            protocol: 1,
            build: Build::SecondBad,
            finalize: true,
        };
        assert!(bad.check().unwrap_err().to_string().contains("versions.protocol = 2"));
        let unknown = Versions {
            protocol: 3,
            ..Versions::default()
        };
        assert!(unknown.check().unwrap_err().to_string().contains("1 or 2"));
    }
}
