//! Passes credentials and TLS settings to a driver, and keeps the password out of what the driver reports.

use firedrill_core::base::log_text;
use firedrill_proto::firedrill::v1::{self as proto, ConfigureRequest, DriverFeatures};
use serde::{Deserialize, Serialize};

use crate::clients::TlsSpec;

/// The account that a driver logs in with.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, schemars::JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct Credentials {
    /// The user name.
    pub username: String,
    /// The environment variable of firedrill that holds the password. Only this name is recorded.
    pub password_env: String,
}

impl Credentials {
    /// Returns the password.
    ///
    /// # Errors
    /// Returns the problem and its remedy if the variable is unset, empty or not one line of UTF-8.
    pub fn password(&self) -> Result<String, String> {
        // The driver's output is redacted line by line.
        let is_usable = |it: &String| !it.is_empty() && !it.contains('\n');
        let password = std::env::var(&self.password_env).ok().filter(is_usable);
        password.ok_or_else(|| {
            format!(
                "the password of `{}` is missing; set the environment variable {} to one line of text",
                self.username, self.password_env
            )
        })
    }
}

/// How a driver gets access to its system. The default is plain TCP without an account.
#[derive(Clone, Debug, Default)]
pub struct Access {
    /// Set if the client port uses TLS.
    pub tls: Option<TlsSpec>,
    /// Set if the system needs an account.
    pub credentials: Option<Credentials>,
    /// Set if the load is spread over this many replica groups.
    pub shards: Option<u32>,
}

impl Access {
    /// Returns a request without nodes. From then on, the password is removed from every driver's texts.
    ///
    /// # Errors
    /// Returns the problem if the password or the file of certificates is missing.
    pub fn request(&self) -> Result<ConfigureRequest, String> {
        let mut request = ConfigureRequest {
            shards: self.shards.unwrap_or(0),
            ..ConfigureRequest::default()
        };
        if let Some(credentials) = &self.credentials {
            let (username, password) = (credentials.username.clone(), credentials.password()?);
            log_text::add_secret(&password);
            request.credentials = Some(proto::Credentials { username, password });
        }
        if let Some(tls) = &self.tls {
            let read =
                |file: &str| std::fs::read_to_string(file).map_err(|error| format!("cannot read {file}: {error}"));
            request.tls = Some(proto::Tls {
                trusted_pem: tls.ca.as_deref().map(read).transpose()?.unwrap_or_default(),
                server_name: tls.server_name().to_owned(),
            });
        }
        Ok(request)
    }

    /// Returns a setting that a driver with these `features` would ignore.
    pub(super) const fn ignored(&self, features: &DriverFeatures) -> Option<&'static str> {
        if self.tls.is_some() && !features.tls {
            Some("tls")
        } else if self.credentials.is_some() && !features.credentials {
            Some("credentials")
        } else if self.shards.is_some() && !features.shards {
            Some("shards")
        } else {
            None
        }
    }
}
