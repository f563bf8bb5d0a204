//! Sets and reads the release that a node runs.
//!
//! One binary emulates every release: protocol version 1, version 2, and a broken build of version 2 that cannot send.

use std::path::Path;

use firedrill_backend::BoxError;
use firedrill_proto::chat::v1::StatusResponse;
use target_service::node::Build;

use super::{SystemError, nodes::read_config, settings::protocol_and_build};

/// Returns the release that a node's status reports.
pub(super) fn from_status(status: &StatusResponse) -> String {
    if status.build.is_empty() || status.build == Build::Good.as_str() {
        return match status.protocol_max {
            0 => String::new(),
            most => most.to_string(),
        };
    }
    status.build.clone()
}

/// Rewrites a node's configuration file so that it runs `release` from its next start.
pub(super) fn set(file: &Path, release: &str) -> Result<(), SystemError> {
    let failed_to = |what: &str, error: BoxError| SystemError::failed(format!("{what} {}", file.display()), error);
    let mut config = read_config(file)?;
    (config.versions.protocol, config.versions.build) = protocol_and_build(release)?;
    let text = config.to_toml().map_err(|error| failed_to("write", error.into()))?;
    // Replace the file atomically, because the node may start at any time.
    let temporary = file.with_extension("toml.new");
    std::fs::write(&temporary, text).map_err(|error| failed_to("write a temporary file next to", error.into()))?;
    std::fs::rename(&temporary, file).map_err(|error| failed_to("replace", error.into()))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::system::RELEASES;

    #[test]
    fn releases_round_trip_through_status() {
        for release in RELEASES {
            let (protocol, build) = protocol_and_build(release).unwrap();
            let status = StatusResponse {
                protocol_min: 1,
                protocol_max: protocol,
                build: build.as_str().to_owned(),
                ..StatusResponse::default()
            };
            assert_eq!(from_status(&status), *release);
        }
        assert!(protocol_and_build("3").is_err());
        assert_eq!(
            from_status(&StatusResponse::default()),
            "",
            "an empty status has no release"
        );
    }
}
