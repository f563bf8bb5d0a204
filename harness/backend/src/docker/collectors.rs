//! Lets containers export telemetry. They inherit no environment and their networks are internal, so they get the
//! harness's `OTEL_*` variables, with each collector replaced by a relay on the host.

use std::net::IpAddr;

use firedrill_core::base::RunClock;
use tokio::{net::TcpListener, task::JoinSet};

use crate::{
    BackendConfig, NodeSpec,
    namespace::egress::relay_all,
    otel_env::{self, Variables},
};

/// The relays to the collectors. They close on drop.
#[derive(Debug)]
pub(super) struct Collectors {
    /// The variables for the containers. Empty if they cannot reach any collector.
    variables: Variables,
    _relays: JoinSet<()>,
}

impl Collectors {
    /// Opens a relay on `host` for each collector in `inherited`. One that cannot be relayed is left out.
    pub(super) async fn relay(inherited: Variables, host: IpAddr, clock: RunClock) -> Self {
        let (endpoints, mut variables): (Variables, Variables) =
            inherited.into_iter().partition(|(name, _)| otel_env::is_endpoint(name));
        let mut relays = JoinSet::new();
        for (name, url) in endpoints {
            let Some((collector, path)) = split_plain_url(url.trim()) else {
                continue;
            };
            let Ok(listener) = TcpListener::bind((host, 0)).await else {
                continue;
            };
            let Ok(address) = listener.local_addr() else {
                continue;
            };
            // Exporters infer the protocol from this port, which the relay does not have.
            if collector.1 == OTLP_HTTP_PORT && !variables.contains_key("OTEL_EXPORTER_OTLP_PROTOCOL") {
                let protocol = variables.entry(name.replace("_ENDPOINT", "_PROTOCOL"));
                protocol.or_insert_with(|| "http/protobuf".to_owned());
            }
            variables.insert(name, format!("http://{address}{path}"));
            relays.spawn(relay_all(listener, collector, clock));
        }
        if relays.is_empty() {
            variables.clear();
        }
        Self {
            variables,
            _relays: relays,
        }
    }

    /// Returns `spec` with the telemetry variables. What the spec sets or `image_env` has takes precedence.
    pub(super) fn add_to(&self, spec: &NodeSpec, image_env: Vec<(String, String)>, config: &BackendConfig) -> NodeSpec {
        let mut env = self.variables.clone();
        env.extend(image_env.into_iter().filter(|(name, _)| name.starts_with("OTEL_")));
        env.extend(spec.env.clone());
        env.extend(otel_env::resource_attributes(&env, &spec.name, config));
        NodeSpec { env, ..spec.clone() }
    }
}

/// The port that IANA assigns to OTLP over HTTP.
const OTLP_HTTP_PORT: u16 = 4318;

/// Splits an `http` URL into its host and port, and its path. With `https`, a certificate would not match the relay.
fn split_plain_url(url: &str) -> Option<((String, u16), &str)> {
    let rest = url.strip_prefix("http://")?;
    let (authority, path) = rest.split_at(rest.find('/').unwrap_or(rest.len()));
    let (host, port) = match authority.rsplit_once(':').filter(|(_, port)| !port.ends_with(']')) {
        Some((host, port)) => (host, port.parse().ok()?),
        None => (authority, 80),
    };
    Some(((host.trim_matches(['[', ']']).to_owned(), port), path))
}

#[cfg(test)]
mod tests {
    use std::net::Ipv4Addr;

    use tokio::net::TcpStream;

    use super::*;

    async fn relay(endpoint: &str) -> Collectors {
        let inherited = [
            ("OTEL_EXPORTER_OTLP_TRACES_ENDPOINT", endpoint),
            ("OTEL_SERVICE_NAME", "a"),
        ];
        let inherited = inherited.map(|(name, value)| (name.to_owned(), value.to_owned()));
        Collectors::relay(inherited.into(), Ipv4Addr::LOCALHOST.into(), RunClock::start()).await
    }

    #[tokio::test]
    async fn endpoint_leads_to_the_collector_through_a_relay() {
        let collector = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let direct = collector.local_addr().unwrap();
        let collectors = relay(&format!("http://{direct}/v1/traces")).await;
        assert_eq!(collectors.variables["OTEL_SERVICE_NAME"], "a");
        let (address, path) = split_plain_url(&collectors.variables["OTEL_EXPORTER_OTLP_TRACES_ENDPOINT"]).unwrap();
        assert!(address.1 != direct.port() && path == "/v1/traces");
        let _node = TcpStream::connect(address).await.unwrap();
        let accepted = tokio::time::timeout(std::time::Duration::from_secs(30), collector.accept());
        accepted.await.unwrap().unwrap();
    }

    #[tokio::test]
    async fn keeps_the_implied_protocol_and_skips_tls() {
        let variables = relay("http://[::1]:4318").await.variables;
        assert_eq!(variables["OTEL_EXPORTER_OTLP_TRACES_PROTOCOL"], "http/protobuf");
        assert_eq!(relay("https://collector:4317").await.variables, Variables::new());
    }
}
