//! `discovery`: makes the discovery service return wrong answers.

use firedrill_core::{
    base::HumanDuration,
    target::{self, NodeName, Target, Topology},
};
use firedrill_fault::{FaultGroup, FaultKind, FaultKindInfo, Footprint, ResolveContext, ResolvedFault, SpecError};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::system::DISCOVERY;

/// Maximum TTL of a discovery answer.
const TTL_MAX: HumanDuration = HumanDuration::from_secs(3600);

/// Changes the answer to gateway lookups. Set exactly one field. Clients cache answers, so both the fault and the heal
/// become visible only when the cached answer expires.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct Discovery {
    /// Returns a wrong answer of this kind.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub answer: Option<WrongAnswer>,
    /// Omits these gateways, as if they had deregistered.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub withdraw: Option<Vec<NodeName>>,
    /// Returns the correct answer with this TTL, whether or not the answer is empty.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub ttl: Option<HumanDuration>,
}

/// A kind of wrong discovery answer.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum WrongAnswer {
    /// No gateways.
    Empty,
    /// The gateways that were registered when the fault began.
    Stale,
    /// All gateways, at addresses where nothing is listening.
    Poison,
}

firedrill_fault::register_fault!(Discovery);

impl FaultKind for Discovery {
    const INFO: FaultKindInfo = FaultKindInfo {
        name: "discovery",
        group: FaultGroup::Discovery,
        summary: "makes the discovery service return wrong answers to gateway lookups",
        evidence: "a lookup returns the wrong answer; after the heal it returns the correct one",
        example: "discovery: { answer: empty }",
        needs: &[DISCOVERY],
        heals: true,
    };

    fn check(&self, topology: &Topology) -> Result<(), SpecError> {
        let invalid = |text: String| Err(SpecError::Invalid(text));
        match (&self.answer, &self.withdraw, &self.ttl) {
            (Some(_), None, None) => Ok(()),
            (None, Some(names), None) if names.is_empty() => {
                invalid("`withdraw` is empty; name the gateways to omit".to_owned())
            }
            (None, Some(names), None) => {
                for name in names {
                    target::check(&Target::Gateway(name.clone()), topology)?;
                }
                Ok(())
            }
            (None, None, Some(ttl)) if ttl.get().is_zero() || *ttl > TTL_MAX => invalid(format!(
                "`ttl: {ttl}` is out of range; use more than 0s and at most {TTL_MAX}"
            )),
            (None, None, Some(_)) => Ok(()),
            _ => invalid("set exactly one of `answer`, `withdraw` and `ttl`, such as `answer: empty`".to_owned()),
        }
    }

    fn resolve(&self, _: &mut ResolveContext<'_>) -> Result<ResolvedFault, SpecError> {
        // The service holds one override, so any two of these faults overlap.
        let mut targets = vec!["directory".to_owned()];
        targets.extend(self.withdraw.iter().flatten().cloned());
        Ok(ResolvedFault::new(self.clone(), Footprint::of(targets)))
    }
}

#[cfg(test)]
mod tests {
    use firedrill_core::{base::RngStreams, target::TopologyNode};

    use super::*;

    fn topology() -> Topology {
        Topology {
            gateways: vec![TopologyNode {
                name: "gw-a-1".to_owned(),
                zone: "a".to_owned(),
            }],
            ..Topology::default()
        }
    }

    #[test]
    fn all_overrides_share_a_target() {
        for yaml in ["answer: poison", "withdraw: [gw-a-1]", "ttl: 30s"] {
            let spec: Discovery = serde_saphyr::from_str(yaml).expect("valid YAML");
            let resolved = spec.resolve(&mut ResolveContext {
                id: "1-discovery",
                topology: &topology(),
                statuses: &Default::default(),
                running: &Default::default(),
                links: &[],
                others: None,
                rng: &mut RngStreams::new(1).stream("test"),
            });
            assert_eq!(resolved.expect("resolved").footprint.targets[0], "directory", "{yaml}");
        }
    }

    #[test]
    fn requires_exactly_one_valid_field() {
        let check = |yaml: &str| {
            let spec: Discovery = serde_saphyr::from_str(yaml).expect("valid YAML");
            spec.check(&topology()).map_err(|error| error.to_string())
        };
        for good in ["answer: poison", "withdraw: [gw-a-1]", "ttl: 30s"] {
            assert_eq!(check(good), Ok(()), "{good}");
        }
        for (bad, expected) in [
            ("{}", "one of"),
            ("{ answer: stale, ttl: 3s }", "one of"),
            ("withdraw: []", "name the gateways"),
            ("withdraw: [gw-b-1]", "gw-a-1"),
            ("ttl: 0s", "more than 0s"),
        ] {
            let error = check(bad).expect_err("refused");
            assert!(error.contains(expected), "{bad}: {error}");
        }
    }
}
