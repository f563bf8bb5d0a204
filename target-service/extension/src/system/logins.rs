//! Sets and verifies a ramp of the login rate limit.

use std::time::Duration;

use async_trait::async_trait;
use firedrill_fault::{BoxError, FaultContext, Toggle};
use firedrill_proto::chat::v1::{LoginLimitStatus, RampLoginsRequest};
use target_service::client::{CallError, Client};

use super::{
    admin_client,
    layout::{node_name, per_node_limit},
    nodes::{poll, set_on_all},
};
use crate::fault::RampLogins;

/// Timeout for one request to a node.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(2);
/// Timeout for verifying all nodes.
const VERIFY_TIMEOUT: Duration = Duration::from_secs(6);
/// Interval between verification rounds.
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// Tolerance for comparing rates, which are computed from integers.
const RATE_TOLERANCE: f64 = 1e-6;

/// Builds the request for one of `nodes` nodes: its share of the ramp, or a reset to the configured limit.
fn request(nodes: u32, ramp: Option<&RampLogins>) -> RampLoginsRequest {
    match ramp {
        Some(ramp) => RampLoginsRequest {
            from_per_second: per_node_limit(ramp.from.per_s(), nodes),
            to_per_second: per_node_limit(ramp.to.per_s(), nodes),
            over_ms: ramp.over.as_millis(),
            configured: false,
        },
        None => RampLoginsRequest {
            configured: true,
            ..RampLoginsRequest::default()
        },
    }
}

#[async_trait]
impl Toggle for RampLogins {
    /// Sends the request to every node. A node that is down is skipped; it restarts with its configured limit.
    async fn set(&self, context: &FaultContext, on: bool) -> Result<String, BoxError> {
        let (system, direct) = admin_client(context)?;
        let (direct, request) = (
            &direct.with_timeout(REQUEST_TIMEOUT),
            request(system.spec.nodes, on.then_some(self)),
        );
        let set = |node| async move { direct.call_node(node, request).await.map(|it| rate(it.per_second)) };
        Ok(set_on_all(direct, "the login limit", set).await?)
    }

    async fn verify(&self, context: &FaultContext, on: bool) -> Result<String, BoxError> {
        let (system, direct) = admin_client(context)?;
        let (direct, wanted) = (
            direct.with_timeout(REQUEST_TIMEOUT),
            request(system.spec.nodes, on.then_some(self)),
        );
        Ok(poll(VERIFY_TIMEOUT, POLL_INTERVAL, || check_nodes(&direct, &wanted)).await?)
    }
}

/// Checks that every running node reports the requested limit.
async fn check_nodes(direct: &Client, wanted: &RampLoginsRequest) -> Result<String, String> {
    let (mut matching, mut mismatched) = (Vec::new(), Vec::new());
    for node in direct.channels().nodes() {
        let name = node_name(node);
        match direct.status(node).await.map(|status| status.admission?.login_limit) {
            Ok(Some(limit)) if matches_request(&limit, wanted) => matching.push(format!("{name} {}", describe(&limit))),
            Ok(Some(limit)) => mismatched.push(format!("{name} {}", describe(&limit))),
            Ok(None) => mismatched.push(format!("{name} has no login limit")),
            Err(CallError::NotSent(_)) => {}
            Err(error) => mismatched.push(format!("{name} does not respond: {error}")),
        }
    }
    let observed = match (mismatched.is_empty(), matching.is_empty()) {
        (true, false) => return Ok(matching.join(", ")),
        (true, true) => "no node responds".to_owned(),
        (false, _) => mismatched.join(", "),
    };
    Err(format!("the requested login limit is not in effect: {observed}"))
}

/// Returns whether `limit` matches the request: the same ramp, at the rate expected for the elapsed time.
#[expect(clippy::cast_precision_loss, reason = "milliseconds of at most an hour")]
fn matches_request(limit: &LoginLimitStatus, wanted: &RampLoginsRequest) -> bool {
    let same = |one: f64, other: f64| (one - other).abs() <= RATE_TOLERANCE;
    if wanted.configured {
        return !limit.overridden && limit.over_ms == 0 && same(limit.per_second, limit.configured_per_second.into());
    }
    let reported = (limit.from_per_second, limit.to_per_second, limit.over_ms);
    let requested = (wanted.from_per_second, wanted.to_per_second, wanted.over_ms);
    // Elapsed time is reported in whole milliseconds, so the rate lies between those of this millisecond and the next.
    let at = |ms: u64| {
        let share = ms.min(limit.over_ms) as f64 / limit.over_ms.max(1) as f64;
        let (from, to) = (f64::from(limit.from_per_second), f64::from(limit.to_per_second));
        (to - from).mul_add(share, from)
    };
    let (one, other) = (at(limit.elapsed_ms), at(limit.elapsed_ms + 1));
    let on_the_line =
        limit.per_second >= one.min(other) - RATE_TOLERANCE && limit.per_second <= one.max(other) + RATE_TOLERANCE;
    limit.overridden && reported == requested && on_the_line
}

fn describe(limit: &LoginLimitStatus) -> String {
    let source = if limit.overridden {
        "an operator"
    } else {
        "its configuration"
    };
    let rate = rate(limit.per_second);
    if limit.over_ms == 0 {
        return format!("admits {rate}, set by {source}");
    }
    let (from, to) = (limit.from_per_second, limit.to_per_second);
    format!(
        "admits {rate}, {} of {} ms into the ramp from {from}/s to {to}/s set by {source}",
        limit.elapsed_ms, limit.over_ms
    )
}

/// Formats a rate limit; 0 means unlimited.
fn rate(per_second: f64) -> String {
    if per_second > 0.0 {
        format!("{per_second:.1}/s")
    } else {
        "all logins".to_owned()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn limit_is_verified_by_its_source_parameters_and_current_rate() {
        let ramp = serde_saphyr::from_str("{ from: 6/s, to: 61/s, over: 10s }").unwrap();
        let (ramp, reset) = (request(3, Some(&ramp)), request(3, None));
        let mid_ramp = LoginLimitStatus {
            per_second: 11.5,
            from_per_second: 2,
            to_per_second: 21,
            over_ms: 10_000,
            elapsed_ms: 5000,
            overridden: true,
            configured_per_second: 40,
            ..LoginLimitStatus::default()
        };
        let matches = |request, change: fn(&mut LoginLimitStatus)| {
            let mut limit = mid_ramp;
            change(&mut limit);
            matches_request(&limit, request)
        };
        assert!(matches(&ramp, |_| {}) && !matches(&reset, |_| {}));
        assert!(matches(&ramp, |it| (it.per_second, it.elapsed_ms) = (21.0, 10_000)));
        assert!(!matches(&ramp, |it| it.overridden = false) && !matches(&ramp, |it| it.over_ms = 9000));
        assert!(!matches(&ramp, |it| it.per_second = 40.0) && !matches(&ramp, |it| it.per_second = 11.4));
        assert!(!matches(&ramp, |it| it.to_per_second = 22));
        assert!(matches(&reset, |it| (it.overridden, it.over_ms, it.per_second) =
            (false, 0, 40.0)));
        assert!(!matches(&reset, |it| (it.over_ms, it.per_second) = (0, 40.0)));
        assert!(!matches(&reset, |it| (it.overridden, it.over_ms) = (false, 0)));
    }
}
