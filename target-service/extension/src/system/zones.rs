//! Zone affinity. A shard's home zone is that of its initial leader. If enabled, each zone's clients have their
//! accounts on that zone's shards, so their traffic stays local.

use std::{collections::BTreeSet, time::Duration};

use firedrill_core::{
    base::RunClock,
    target::{NodeName, group_of},
};

use super::{MessagingSpec, layout::node_name};
use firedrill_system::{System, SystemError};

/// Timeout for moving all leaders into place.
const TRANSFER_TIMEOUT: Duration = Duration::from_secs(30);
/// Interval between retries of unfinished leader transfers.
const RETRY_INTERVAL: Duration = Duration::from_millis(100);

/// Returns a shard's initial leader: the first node that hosts it.
fn initial_leader(spec: &MessagingSpec, shard: u32) -> u32 {
    shard % spec.nodes.max(1) + 1
}

/// Returns the shards whose home is `zone`. Empty without zone affinity.
pub(super) fn home_shards(spec: &MessagingSpec, zone: &str) -> BTreeSet<String> {
    let is_in_zone = |node: u32| {
        let mut zones = spec.zones.iter().cycle();
        let index = usize::try_from(node - 1).unwrap_or(0);
        zones.nth(index).is_some_and(|it| it == zone)
    };
    (0..spec.shards())
        .filter(|shard| spec.has_zone_affinity() && is_in_zone(initial_leader(spec, *shard)))
        .map(group_of)
        .collect()
}

/// Transfers each shard's leadership to its initial leader.
///
/// # Errors
/// Fails if a transfer does not finish in time.
pub(super) async fn move_leaders_home(
    system: &dyn System,
    spec: &MessagingSpec,
    clock: RunClock,
) -> Result<(), SystemError> {
    let mut pending: Vec<(String, NodeName)> = (0..spec.shards())
        .map(|shard| (group_of(shard), node_name(u64::from(initial_leader(spec, shard)))))
        .collect();
    let deadline = clock.now().plus(TRANSFER_TIMEOUT);
    let mut last_error = String::new();
    loop {
        let mut led = BTreeSet::new();
        for node in pending.iter().map(|(_, node)| node).collect::<BTreeSet<_>>() {
            let groups = system.observe(node).await.into_iter().flat_map(|status| status.groups);
            led.extend(groups.filter(|it| it.leader).map(|it| (it.group, node.clone())));
        }
        pending.retain(|transfer| !led.contains(transfer));
        let Some((group, node)) = pending.first() else {
            return Ok(());
        };
        if clock.now() >= deadline {
            return Err(SystemError::Unavailable(format!(
                "{group} is not led by {node} after {TRANSFER_TIMEOUT:?}: {last_error}"
            )));
        }
        for (group, node) in &pending {
            if let Err(error) = system.leadership()?.transfer_leader(group, node).await {
                last_error = error.to_string();
            }
        }
        clock.sleep(RETRY_INTERVAL).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::system::layout::tests::spec;

    #[test]
    fn every_shard_has_one_home_zone() {
        let mut spec = spec(
            3,
            &["a", "b", "c"],
            serde_json::json!({ "shards": 7, "zone_affinity": true }),
        );
        spec.spares = 1;
        let shards_of = |zone| home_shards(&spec, zone).into_iter().collect::<Vec<_>>();
        assert_eq!(shards_of("a"), ["shard:0", "shard:3", "shard:6"]);
        assert_eq!(shards_of("b"), ["shard:1", "shard:4"]);
        assert_eq!(shards_of("c"), ["shard:2", "shard:5"]);
        spec.settings.zone_affinity = None;
        assert!(home_shards(&spec, "a").is_empty());
    }
}
