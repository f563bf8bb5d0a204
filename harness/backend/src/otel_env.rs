//! The OpenTelemetry variables that identify a node and its run in the node's own telemetry.

use std::collections::BTreeMap;

use crate::BackendConfig;

const RESOURCE_ATTRIBUTES: &str = "OTEL_RESOURCE_ATTRIBUTES";

pub(crate) type Variables = BTreeMap<String, String>;

/// Returns the `OTEL_*` variables of this process.
pub(crate) fn inherited() -> Variables {
    std::env::vars_os()
        .filter_map(|(name, value)| name.into_string().ok().zip(value.into_string().ok()))
        .filter(|(name, _)| name.starts_with("OTEL_"))
        .collect()
}

/// Returns whether the variable `name` holds a collector's URL.
pub(crate) fn is_endpoint(name: &str) -> bool {
    name.starts_with("OTEL_EXPORTER_OTLP") && name.ends_with("_ENDPOINT")
}

/// Returns the resource attributes variable for `node`, whose environment is `env`, or `None` if it exports nothing.
/// The attributes that `env` already sets are kept.
pub(crate) fn resource_attributes(env: &Variables, node: &str, config: &BackendConfig) -> Option<(String, String)> {
    let (system, node) = config.locate(node);
    let attributes = [
        ("service.instance.id", node),
        ("firedrill.run.id", config.journal.run()),
        ("firedrill.scenario", &config.scenario),
        ("firedrill.system", system),
    ];
    let set = env.get(RESOURCE_ATTRIBUTES).map_or("", String::as_str);
    exports(env).then(|| (RESOURCE_ATTRIBUTES.to_owned(), merge(set, &attributes)))
}

fn exports(env: &Variables) -> bool {
    let disabled = env.get("OTEL_SDK_DISABLED");
    !disabled.is_some_and(|value| value.trim().eq_ignore_ascii_case("true"))
        && env
            .iter()
            .any(|(name, url)| is_endpoint(name) && !url.trim().is_empty())
}

/// Appends those of `attributes` whose keys are not in the list `set`.
fn merge(set: &str, attributes: &[(&str, &str)]) -> String {
    let set = set.split(',').filter(|pair| !pair.trim().is_empty());
    let is_set = |key: &str| {
        set.clone()
            .any(|pair| pair.split('=').next().map(str::trim) == Some(key))
    };
    let encode = |value: &str| value.replace('%', "%25").replace(',', "%2C").replace('=', "%3D");
    let added = attributes.iter().filter(|(key, _)| !is_set(key));
    let added = added.map(|(key, value)| format!("{key}={}", encode(value)));
    set.clone()
        .map(str::to_owned)
        .chain(added)
        .collect::<Vec<_>>()
        .join(",")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keeps_the_users_attributes_and_encodes_its_own() {
        let own = [("id", "n1"), ("scenario", "a=1,b%")];
        assert_eq!(merge("", &own), "id=n1,scenario=a%3D1%2Cb%25");
        assert_eq!(merge("team=id, scenario =mine,", &own), "team=id, scenario =mine,id=n1");
    }

    #[test]
    fn export_needs_an_endpoint_and_an_enabled_sdk() {
        let with = |pairs: &[(&str, &str)]| exports(&pairs.iter().map(|it| (it.0.into(), it.1.into())).collect());
        let endpoint = ("OTEL_EXPORTER_OTLP_TRACES_ENDPOINT", "http://collector:4317");
        assert!(with(&[endpoint]));
        assert!(!with(&[endpoint, ("OTEL_SDK_DISABLED", "TRUE")]));
        assert!(!with(&[
            ("OTEL_EXPORTER_OTLP_ENDPOINT", ""),
            ("OTEL_SERVICE_NAME", "a")
        ]));
    }
}
