//! The errors in a node's configuration.

/// An invalid configuration.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ConfigError {
    /// The text cannot be parsed or serialized.
    #[error("{0}")]
    Syntax(String),
    /// A value is invalid.
    #[error("{key} is {value}: {remedy}")]
    Value {
        /// The key as written in the file.
        key: &'static str,
        /// The invalid value.
        value: String,
        /// How to fix it.
        remedy: String,
    },
}

/// Fails with the given key, value and remedy unless the value is `valid`.
pub(crate) fn require(valid: bool, key: &'static str, value: impl ToString, remedy: &str) -> Result<(), ConfigError> {
    if valid {
        return Ok(());
    }
    let (value, remedy) = (value.to_string(), remedy.to_owned());
    Err(ConfigError::Value { key, value, remedy })
}
