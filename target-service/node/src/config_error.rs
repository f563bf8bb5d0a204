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
        key: String,
        /// The invalid value.
        value: String,
        /// How to fix it.
        remedy: String,
    },
}

/// Fails with the given key, value and remedy unless the value is `valid`.
///
/// # Errors
/// Returns [`ConfigError::Value`].
pub fn require(valid: bool, key: &str, value: impl ToString, remedy: &str) -> Result<(), ConfigError> {
    if valid {
        return Ok(());
    }
    let (key, value, remedy) = (key.to_owned(), value.to_string(), remedy.to_owned());
    Err(ConfigError::Value { key, value, remedy })
}

/// Parses a configuration file.
///
/// # Errors
/// Returns [`ConfigError::Syntax`].
pub fn from_toml<T: serde::de::DeserializeOwned>(text: &str) -> Result<T, ConfigError> {
    toml::from_str(text).map_err(|error| ConfigError::Syntax(error.to_string()))
}
