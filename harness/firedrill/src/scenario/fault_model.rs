//! The `fault_model` section.

use firedrill_core::base::HumanDuration;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::Findings;

/// What a system promises to survive. `firedrill explore` draws no faults beyond it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default, deny_unknown_fields)]
pub struct FaultModel {
    /// The nodes that may be killed, stopped or frozen before the system has recovered: `none`, `one`, `minority` or
    /// `all` (the default). It includes those of the other limits.
    pub down: Extent,
    /// The nodes that may lose their unsynced writes before the system has recovered. Defaults to `all`.
    pub power_loss: Extent,
    /// The nodes that may lose their disk before the system has recovered. Defaults to `minority`.
    pub disk_loss: Extent,
    /// The nodes whose disk may fail calls or damage files, in a whole run. Defaults to `none`.
    pub corruption: Extent,
    /// Kinds of fault that are never drawn, such as `clock_skew`. Defaults to none.
    pub exclude: Vec<String>,
    /// The duration of the longest fault. It should be well above the time that the system takes to fail over. Defaults
    /// to 8s.
    pub longest: HumanDuration,
    /// The `releases` to which a rolling upgrade may be drawn. Defaults to none.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub upgrades: Vec<String>,
    /// The longest gap that clients may see while one of at least three nodes stays down or cut off. Each schedule then ends with
    /// such a fault, for twice this time. Defaults to no such promise.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub progress_within: Option<HumanDuration>,
}

/// A limit on a number of nodes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum Extent {
    /// No node.
    None,
    /// One node.
    One,
    /// Fewer than half of the nodes.
    Minority,
    /// Any number.
    All,
}

impl Extent {
    /// Returns whether `count` hits are within the limit in a group of `nodes`.
    #[must_use]
    pub const fn allows(self, count: usize, nodes: usize) -> bool {
        match self {
            Self::None => count == 0,
            Self::One => count <= 1,
            Self::Minority => 2 * count < nodes,
            Self::All => true,
        }
    }
}

impl Default for FaultModel {
    fn default() -> Self {
        Self {
            down: Extent::All,
            power_loss: Extent::All,
            disk_loss: Extent::Minority,
            corruption: Extent::None,
            exclude: Vec::new(),
            longest: HumanDuration::from_secs(8),
            upgrades: Vec::new(),
            progress_within: None,
        }
    }
}

impl FaultModel {
    pub(super) fn validate(&self, path: &str, findings: &mut Findings<'_>) {
        let kinds = Vec::from_iter(firedrill_fault::all().iter().map(|it| it.name));
        for (index, name) in self.exclude.iter().enumerate() {
            findings.check_known(&format!("{path}.exclude[{index}]"), "fault", name, &kinds);
        }
        if let Some(within) = self.progress_within {
            let range = HumanDuration::from_secs(1)..=HumanDuration::from_secs(300);
            findings.check_range(&format!("{path}.progress_within"), within, range);
        }
        findings.check_range(
            &format!("{path}.longest"),
            self.longest,
            HumanDuration::from_secs(2)..=HumanDuration::from_secs(600),
        );
    }
}
