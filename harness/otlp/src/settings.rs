//! Reads the exporter variables that `opentelemetry-otlp` does not act on.

use std::{env, fs, io, time::Duration};

use hyper::Uri;
use opentelemetry_otlp::{ExporterBuildError, OTEL_EXPORTER_OTLP_TIMEOUT_DEFAULT, Protocol};

/// The port that IANA assigns to OTLP over HTTP.
const HTTP_PORT: u16 = 4318;

/// A kind of telemetry.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Signal {
    /// Spans.
    Traces,
    /// Metrics.
    Metrics,
    /// Log records.
    Logs,
}

impl Signal {
    /// Returns whether the environment gives the signal an endpoint and does not disable it.
    #[must_use]
    pub fn is_enabled(self) -> bool {
        let is = |name: &str, value: &str| variable(name).is_some_and(|it| it.eq_ignore_ascii_case(value));
        let disabled = is("OTEL_SDK_DISABLED", "true") || is(&format!("OTEL_{}_EXPORTER", self.infix()), "none");
        !disabled && self.option("ENDPOINT", &variable).is_some()
    }

    /// Returns whether the environment asks for this signal by name, and not only through the endpoint of all signals.
    #[must_use]
    pub fn is_requested(self) -> bool {
        let names = [
            format!("OTEL_{}_EXPORTER", self.infix()),
            format!("OTEL_EXPORTER_OTLP_{}_ENDPOINT", self.infix()),
        ];
        names.iter().any(|name| variable(name).is_some())
    }

    const fn infix(self) -> &'static str {
        match self {
            Self::Traces => "TRACES",
            Self::Metrics => "METRICS",
            Self::Logs => "LOGS",
        }
    }

    /// Returns the name and value of the signal's own variable for `option`, or else of the shared one.
    fn option(self, option: &str, lookup: Lookup<'_>) -> Option<(String, String)> {
        [format!("{}_{option}", self.infix()), option.to_owned()]
            .into_iter()
            .map(|suffix| format!("OTEL_EXPORTER_OTLP_{suffix}"))
            .find_map(|name| lookup(&name).map(|value| (name, value)))
    }
}

type Lookup<'a> = &'a dyn Fn(&str) -> Option<String>;

/// Returns a variable's value. The specification treats an empty one as unset.
fn variable(name: &str) -> Option<String> {
    let value = env::var(name).ok()?;
    Some(value.trim().to_owned()).filter(|value| !value.is_empty())
}

/// Why an exporter could not be created.
#[derive(Debug, thiserror::Error)]
pub enum SetupError {
    /// A variable has an invalid value.
    #[error("{name} is `{value}`; expected {expected}")]
    Invalid {
        /// The variable.
        name: String,
        /// Its value.
        value: String,
        /// What it may be.
        expected: &'static str,
    },
    /// A file that a variable names is unreadable.
    #[error("cannot read `{path}`, which {name} names: {source}")]
    File {
        /// The variable.
        name: String,
        /// Its value.
        path: String,
        /// The cause.
        source: io::Error,
    },
    /// Only half of a client identity is set.
    #[error("set both OTEL_EXPORTER_OTLP_CLIENT_CERTIFICATE and OTEL_EXPORTER_OTLP_CLIENT_KEY, or neither")]
    PartialIdentity,
    /// A certificate or key is unusable.
    #[error("cannot use the OTLP certificate or key, which must be PEM files: {0}")]
    Tls(#[source] Box<dyn std::error::Error + Send + Sync>),
    /// The library rejected the configuration.
    #[error(transparent)]
    Build(#[from] ExporterBuildError),
}

/// The transport settings of one signal.
pub(crate) struct Settings {
    pub(crate) protocol: Protocol,
    pub(crate) tls: bool,
    pub(crate) timeout: Duration,
    /// The PEM certificates to trust instead of the system's.
    pub(crate) roots: Option<Vec<u8>>,
    /// The client's PEM certificate chain and key.
    pub(crate) identity: Option<(Vec<u8>, Vec<u8>)>,
}

impl Settings {
    pub(crate) fn from_env(signal: Signal) -> Result<Self, SetupError> {
        Self::read(signal, &variable)
    }

    fn read(signal: Signal, lookup: Lookup<'_>) -> Result<Self, SetupError> {
        let option = |name| signal.option(name, lookup);
        let invalid = |(name, value), expected| SetupError::Invalid { name, value, expected };
        let file = |name| {
            let read = |(name, path)| fs::read(&path).map_err(|source| SetupError::File { name, path, source });
            option(name).map(read).transpose()
        };
        let endpoint = option("ENDPOINT").unwrap_or_default();
        let url = endpoint.1.parse::<Uri>().ok();
        let url = url
            .filter(|url| matches!(url.scheme_str(), Some("http" | "https")))
            .ok_or_else(|| invalid(endpoint, "a URL such as http://localhost:4317"))?;
        let protocol = match option("PROTOCOL") {
            None if url.port_u16() == Some(HTTP_PORT) => Protocol::HttpBinary,
            None => Protocol::Grpc,
            Some(set) => match set.1.to_ascii_lowercase().as_str() {
                "grpc" => Protocol::Grpc,
                "http/protobuf" => Protocol::HttpBinary,
                "http/json" => Protocol::HttpJson,
                _ => return Err(invalid(set, "grpc, http/protobuf or http/json")),
            },
        };
        let timeout = match option("TIMEOUT") {
            None => OTEL_EXPORTER_OTLP_TIMEOUT_DEFAULT,
            Some(set) => Duration::from_millis(set.1.parse().map_err(|_| invalid(set, "milliseconds"))?),
        };
        let identity = match (file("CLIENT_CERTIFICATE")?, file("CLIENT_KEY")?) {
            (Some(certificate), Some(key)) => Some((certificate, key)),
            (None, None) => None,
            _ => return Err(SetupError::PartialIdentity),
        };
        Ok(Self {
            protocol,
            tls: url.scheme_str() == Some("https"),
            timeout,
            roots: file("CERTIFICATE")?,
            identity,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(options: &[(&str, &str)]) -> Result<Settings, String> {
        let lookup = |name: &str| {
            let name = name.strip_prefix("OTEL_EXPORTER_OTLP_")?;
            options.iter().find(|it| it.0 == name).map(|it| it.1.to_owned())
        };
        Settings::read(Signal::Traces, &lookup).map_err(|error| error.to_string())
    }

    #[test]
    fn protocol_follows_the_most_specific_variable_then_the_port() {
        let protocol = |options| read(options).unwrap().protocol;
        assert_eq!(protocol(&[("ENDPOINT", "http://c:4317")]), Protocol::Grpc);
        assert_eq!(protocol(&[("ENDPOINT", "http://c:4318")]), Protocol::HttpBinary);
        let all = [
            ("ENDPOINT", "http://c:4318"),
            ("PROTOCOL", "grpc"),
            ("TRACES_PROTOCOL", "http/json"),
        ];
        assert_eq!(protocol(&all[..2]), Protocol::Grpc);
        assert_eq!(protocol(&all), Protocol::HttpJson);
    }

    #[test]
    fn errors_name_the_variable_and_its_value() {
        for (name, value) in [
            ("TRACES_ENDPOINT", "collector:4317"),
            ("PROTOCOL", "udp"),
            ("TIMEOUT", "5s"),
            ("CERTIFICATE", "/no/such.pem"),
        ] {
            let error = read(&[("ENDPOINT", "https://c"), (name, value)]).err().unwrap();
            assert!(error.contains(name) && error.contains(value), "{error}");
        }
    }
}
