//! Byte sizes in a scenario file.
//!
//! A size is parsed by a visitor, so that errors point at the value itself. [`firedrill_core::base::Rate`] works the same
//! way, but is also used outside scenario files.

use firedrill_core::base::InvalidValue;
use std::{fmt, str::FromStr};

use firedrill_core::base::text_value;

/// A number of bytes, written as `256B`, `4KiB` or `1MiB`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Size(u64);

impl Size {
    /// Creates a size of `bytes` bytes.
    #[must_use]
    pub const fn from_bytes(bytes: u64) -> Self {
        Self(bytes)
    }

    /// Returns the size in bytes.
    #[must_use]
    pub const fn bytes(self) -> u64 {
        self.0
    }
}

const SIZES: &[(&str, u64)] = &[("GiB", 1 << 30), ("MiB", 1 << 20), ("KiB", 1 << 10), ("B", 1)];

impl fmt::Display for Size {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut largest_first = SIZES
            .iter()
            .filter(|(_, factor)| self.0 > 0 && self.0.is_multiple_of(*factor));
        let (unit, factor) = largest_first.next().unwrap_or(&("B", 1));
        f.pad(&format!("{}{unit}", self.0 / factor))
    }
}

impl FromStr for Size {
    type Err = InvalidValue;

    fn from_str(text: &str) -> Result<Self, InvalidValue> {
        let format_error = || {
            InvalidValue::new(
                text,
                "is not a size: write whole bytes with their unit, such as 256B, 4KiB or 1MiB",
            )
        };
        let (number, factor) = SIZES
            .iter()
            .find_map(|(unit, factor)| Some((text.trim().strip_suffix(unit)?.trim_end(), factor)))
            .ok_or_else(format_error)?;
        let number: u64 = number.parse().map_err(|_| format_error())?;
        number.checked_mul(*factor).map(Self).ok_or_else(format_error)
    }
}

text_value!(
    Size,
    "a size such as 256B, 4KiB or 1MiB",
    "Size",
    r"^\s*[0-9]+\s*(B|KiB|MiB|GiB)\s*$"
);

#[cfg(test)]
mod tests {
    use firedrill_core::base::Name;

    use super::*;

    #[test]
    fn units_round_trip() {
        for (text, bytes, shown) in [
            ("256B", 256, "256B"),
            ("4 KiB", 4096, "4KiB"),
            ("2048B", 2048, "2KiB"),
            ("0B", 0, "0B"),
        ] {
            let size: Size = text.parse().unwrap();
            assert_eq!((size.bytes(), size.to_string().as_str()), (bytes, shown));
        }
        assert_eq!("a-1".parse::<Name>().unwrap().as_str(), "a-1");
    }

    #[test]
    fn invalid_units_are_rejected_with_a_remedy() {
        for text in ["256", "B", "1.5KiB", "-1B", "99999999999999999999GiB"] {
            assert!(
                text.parse::<Size>().unwrap_err().to_string().contains("write"),
                "{text}"
            );
        }
        for text in ["", "A", "1a", "a b", "ä", &"a".repeat(65)] {
            assert!(
                text.parse::<Name>().unwrap_err().to_string().contains("use lower-case"),
                "{text}"
            );
        }
    }
}
