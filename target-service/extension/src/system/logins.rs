//! Sets and verifies a ramp of the login rate limit.

use std::time::Duration;

use firedrill_core::base::RunClock;
use firedrill_proto::chat::v1::{LoginLimitStatus, RampLoginsRequest};
use firedrill_system::SystemError;
use target_service::client::{CallError, Client};

use super::layout::{node_name, per_node_limit};
use super::{app_fault::LoginRamp, nodes::set_on_all};

/// Timeout for one request to a node.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(2);
/// Timeout for verifying all nodes.
const VERIFY_TIMEOUT: Duration = Duration::from_secs(6);
/// Interval between verification rounds.
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// Tolerance for comparing rates, which are computed from integers.
const RATE_TOLERANCE: f64 = 1e-6;

/// Builds the request for one of `nodes` nodes: its share of the ramp, or a reset to the configured limit.
fn request(nodes: u32, ramp: Option<&LoginRamp>) -> RampLoginsRequest {
    match ramp {
        Some(ramp) => RampLoginsRequest {
            from_per_second: per_node_limit(ramp.from_per_s, nodes),
            to_per_second: per_node_limit(ramp.to_per_s, nodes),
            over_ms: u64::try_from(ramp.duration.as_millis()).unwrap_or(u64::MAX),
            configured: false,
        },
        None => RampLoginsRequest {
            configured: true,
            ..RampLoginsRequest::default()
        },
    }
}

/// Sends the request to every node. A node that is down is skipped; it restarts with its configured limit.
pub(super) async fn set(direct: &Client, nodes: u32, ramp: Option<&LoginRamp>) -> Result<String, SystemError> {
    let (direct, request) = (&direct.with_timeout(REQUEST_TIMEOUT), request(nodes, ramp));
    let set = |node| async move { direct.ramp_logins(node, request).await.map(|it| rate(it.per_second)) };
    set_on_all(direct, "the login limit", set).await
}

/// Polls node status until every running node reports the requested limit.
pub(super) async fn verify(direct: &Client, nodes: u32, ramp: Option<&LoginRamp>) -> Result<String, SystemError> {
    let clock = RunClock::start_virtual();
    let direct = direct.with_timeout(REQUEST_TIMEOUT);
    let deadline = clock.now().plus(VERIFY_TIMEOUT);
    let wanted = request(nodes, ramp);
    loop {
        let ids: Vec<u64> = direct.channels().nodes().collect();
        let (mut matching, mut mismatched) = (Vec::new(), Vec::new());
        for node in ids {
            let name = node_name(node);
            let status = match direct.status(node).await {
                Ok(status) => status,
                Err(CallError::NotSent(_)) => continue,
                Err(error) => {
                    mismatched.push(format!("{name} does not respond: {error}"));
                    continue;
                }
            };
            match status.admission.and_then(|it| it.login_limit) {
                Some(limit) if matches_request(&limit, &wanted) => {
                    matching.push(format!("{name} {}", describe(&limit)))
                }
                Some(limit) => mismatched.push(format!("{name} {}", describe(&limit))),
                None => mismatched.push(format!("{name} has no login limit")),
            }
        }
        if mismatched.is_empty() && !matching.is_empty() {
            return Ok(matching.join(", "));
        }
        if clock.now() >= deadline {
            let observed = if mismatched.is_empty() {
                "no node responds".to_owned()
            } else {
                mismatched.join(", ")
            };
            return Err(SystemError::Rejected(format!(
                "the requested login limit is not in effect: {observed}"
            )));
        }
        clock.sleep(POLL_INTERVAL).await;
    }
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

    const RAMP: LoginRamp = LoginRamp {
        from_per_s: 6.0,
        to_per_s: 61.0,
        duration: Duration::from_secs(10),
    };

    fn mid_ramp() -> LoginLimitStatus {
        LoginLimitStatus {
            per_second: 11.5,
            from_per_second: 2,
            to_per_second: 21,
            over_ms: 10_000,
            elapsed_ms: 5000,
            overridden: true,
            configured_per_second: 40,
            admitted: 3,
            deferred: 4,
        }
    }

    #[test]
    fn request_has_node_share_and_heal_only_resets() {
        let requested = request(3, Some(&RAMP));
        assert_eq!(
            (requested.from_per_second, requested.to_per_second, requested.over_ms),
            (2, 21, 10_000)
        );
        let reset = request(3, None);
        assert!(reset.configured && (reset.from_per_second, reset.to_per_second, reset.over_ms) == (0, 0, 0));
    }

    #[test]
    fn ramp_is_verified_by_parameters_and_current_rate() {
        let requested = request(3, Some(&RAMP));
        assert!(matches_request(&mid_ramp(), &requested));
        let end = LoginLimitStatus {
            per_second: 21.0,
            elapsed_ms: 10_000,
            ..mid_ramp()
        };
        assert!(matches_request(&end, &requested));
        for mismatch in [
            LoginLimitStatus {
                overridden: false,
                ..mid_ramp()
            },
            LoginLimitStatus {
                per_second: 40.0,
                ..mid_ramp()
            },
            LoginLimitStatus {
                per_second: 11.4,
                ..mid_ramp()
            },
            LoginLimitStatus {
                to_per_second: 22,
                ..mid_ramp()
            },
            LoginLimitStatus {
                over_ms: 9000,
                ..mid_ramp()
            },
        ] {
            assert!(!matches_request(&mismatch, &requested), "{}", describe(&mismatch));
        }
    }

    #[test]
    fn heal_is_verified_only_by_configured_limit() {
        let reset = request(3, None);
        let over = LoginLimitStatus {
            per_second: 40.0,
            from_per_second: 40,
            to_per_second: 40,
            over_ms: 0,
            elapsed_ms: 0,
            overridden: false,
            ..mid_ramp()
        };
        assert!(matches_request(&over, &reset));
        for mismatch in [
            mid_ramp(),
            LoginLimitStatus {
                overridden: true,
                ..over
            },
            LoginLimitStatus {
                per_second: 21.0,
                ..over
            },
        ] {
            assert!(!matches_request(&mismatch, &reset), "{}", describe(&mismatch));
        }
    }

    #[test]
    fn description_names_source_and_unlimited_rate() {
        assert_eq!(
            describe(&mid_ramp()),
            "admits 11.5/s, 5000 of 10000 ms into the ramp from 2/s to 21/s set by an operator"
        );
        assert_eq!(
            describe(&LoginLimitStatus::default()),
            "admits all logins, set by its configuration"
        );
    }
}
