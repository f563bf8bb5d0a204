//! `corrupt_file`: damages a file while its node is down.

use std::time::Duration;

use firedrill_backend::disk::{Damage, Damaged};
use firedrill_core::history::HarnessKind;

use crate::{engine::Engine, prelude::*};

/// Many servers open their port before they read their files, so the heal waits this many seconds for that.
const READ_WAIT_SECS: u32 = 15;
/// The time that a node has to exit once it has read its damage.
const REFUSAL_GRACE: Duration = Duration::from_secs(3);

/// Kills the targets and damages one random file on the disk of each. The heal restarts them. Refusing to run on the
/// damage is correct: the original bytes are then put back, and the node is started again.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct CorruptFile {
    /// Nodes whose files are damaged.
    pub target: Target,
    /// `bit_flip`, `truncate`, `zero_tail` or `torn_write`. Only `torn_write` spares data that was synced.
    pub damage: Damage,
    /// Text that the file's path below `{disk}` must contain, such as `.wal`. By default, the file is one that was
    /// written after the node first became ready.
    pub path: Option<String>,
}

register_fault!(CorruptFile);

impl FaultKind for CorruptFile {
    const INFO: FaultKindInfo = FaultKindInfo {
        name: "corrupt_file",
        group: FaultGroup::Disk,
        summary: "kills nodes and flips a bit in, truncates or tears one file of each; the heal restarts them",
        evidence: "each node's disk sees it read the damaged place; otherwise the run is inconclusive",
        example: "corrupt_file: { target: any_follower, damage: bit_flip, path: .wal }",
        needs: &[Capability::PROCESSES, Capability::FUSE_DISK],
        heals: true,
    };
    const VARIANTS: &'static [Variant] = &[
        Impact::Corruption.variant(2, "{ target: $node, damage: bit_flip }"),
        Impact::Corruption.variant(2, "{ target: $node, damage: truncate }"),
        Impact::Corruption.variant(2, "{ target: $node, damage: zero_tail }"),
    ];

    fn resolve(&self, context: &mut ResolveContext<'_>) -> Result<ResolvedFault, SpecError> {
        let footprint = Footprint {
            may_exit: true,
            ends_nodes_at_once: true,
            restarts_nodes: true,
            ..context.on_running(&self.target)?
        };
        Ok(ResolvedFault::new(
            Corruption {
                settings: self.clone(),
                damaged: Vec::new(),
            },
            footprint,
        ))
    }

    fn targets(&self) -> Vec<&Target> {
        vec![&self.target]
    }
}

struct Corruption {
    settings: CorruptFile,
    damaged: Vec<(NodeName, Damaged)>,
}

#[async_trait]
impl Injector for Corruption {
    async fn inject(&mut self, fault: &FaultContext) -> Result<Injected, BoxError> {
        let disks = fault.backend().fuse_disks()?;
        let mut evidence = fault.nodes().signal(fault.targets(), NodeSignal::Kill).await?;
        for node in fault.targets() {
            let (disk, CorruptFile { damage, path, .. }) = (disks.detach(node).await?, self.settings.clone());
            let mut rng = fault.shared.streams.stream(&format!("disk:{}:{node}", fault.id()));
            let apply = move || damage.apply(&disk, path.as_deref(), &mut rng);
            let damaged = tokio::task::spawn_blocking(apply)
                .await?
                .map_err(|error| format!("{node}: {error}"))?;
            let Some(damaged) = damaged else {
                let text = format!(
                    "fault {} had no effect: {node} had synced all its writes, so none could be torn; use `damage: \
                     zero_tail` to corrupt synced data",
                    fault.id()
                );
                fault.nodes().note(HarnessKind::NotTriggered, text);
                continue;
            };
            evidence.text += &format!("; {node}: {damaged}");
            disks.disk_faults(node)?.watch(fault.id(), damaged.clone());
            self.damaged.push((node.clone(), damaged));
        }
        Ok(Injected::Active(evidence))
    }

    async fn heal(&mut self, fault: &FaultContext) -> Result<Evidence, HealError> {
        let started = fault.nodes().start(fault.targets()).await;
        let disks = fault.backend().fuse_disks()?;
        let has_yet_to_read = |node: &NodeName| {
            let disk = disks.disk_faults(node);
            disk.is_ok_and(|it| it.unread_damage().contains_key(fault.id()))
        };
        for _ in 0..READ_WAIT_SECS {
            if !fault.backend().running().iter().any(has_yet_to_read) {
                break;
            }
            fault.clock().sleep(Duration::from_secs(1)).await;
        }
        fault.clock().sleep(REFUSAL_GRACE).await;
        let (running, mut parts) = (fault.backend().running(), Vec::new());
        for (node, damaged) in self.damaged.iter().filter(|it| !running.contains(&it.0)) {
            let root = disks.detach(node).await?.root;
            let repair = damaged.repair(&root).map_or_else(
                |error| format!("could not be repaired: {error}"),
                |()| "was repaired".to_owned(),
            );
            parts.push(
                fault
                    .nodes()
                    .seen_now(format!("{node} refused to run, and its file {repair}")),
            );
        }
        if parts.is_empty() {
            return started;
        }
        parts.push(fault.nodes().start(fault.targets()).await?);
        Ok(Evidence::combine(parts, fault.clock().now()))
    }
}

impl Engine {
    /// Makes the run inconclusive if a node has never read its damage. Call this after the final read.
    pub fn record_unread_damage(&self) {
        let nodes = &self.shared.nodes;
        for node in nodes.system.topology().nodes.iter().map(|it| &it.name) {
            let disk = nodes.backend.fuse_disks().and_then(|it| it.disk_faults(node));
            for (id, damaged) in disk.iter().flat_map(|it| it.unread_damage()) {
                nodes.note(
                    HarnessKind::NotTriggered,
                    format!("fault {id} had no effect: {node} never read {damaged}; choose a file with `path`"),
                );
            }
        }
    }
}
