//! The `refuse_writes` fault: Redis rejects writes, as it does when it has too few replicas.

use std::net::SocketAddr;

use firedrill::fault::prelude::*;

use crate::resp::{self, Error};

register_fault!(RefuseWrites);

/// Makes Redis nodes reject writes. The heal resets `min-replicas-to-write` to 0, its default.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
#[serde(transparent)]
struct RefuseWrites(Target);

impl FaultKind for RefuseWrites {
    const INFO: FaultKindInfo = FaultKindInfo {
        name: "refuse_writes",
        group: FaultGroup::Dependency,
        summary: "makes Redis reject writes for lack of replicas",
        evidence: "a probe write fails with NOREPLICAS; after the heal it succeeds",
        example: "refuse_writes: { node: n1 }",
        needs: &[],
        heals: true,
    };

    fn targets(&self) -> Vec<&Target> {
        vec![&self.0]
    }

    fn resolve(&self, context: &mut ResolveContext<'_>) -> Result<ResolvedFault, SpecError> {
        let nodes = context.nodes(&self.0)?;
        Ok(ResolvedFault::new(self.clone(), Footprint::of(nodes.clone())).affecting(nodes))
    }
}

#[async_trait]
impl Toggle for RefuseWrites {
    async fn set(&self, context: &FaultContext, active: bool) -> Result<String, BoxError> {
        let replicas = if active { "1000" } else { "0" };
        let command = ["CONFIG", "SET", "min-replicas-to-write", replicas].map(str::as_bytes);
        for node in context.targets() {
            resp::call(address(context, node)?, &command).await?;
        }
        Ok(format!("set min-replicas-to-write to {replicas}"))
    }

    // Tries a write, because reading the setting back would not show that it has any effect.
    async fn verify(&self, context: &FaultContext, active: bool) -> Result<String, BoxError> {
        for node in context.targets() {
            match resp::call(address(context, node)?, &[b"SET", b"firedrill:probe", b"1"]).await {
                Err(Error::Reply(code)) if active && code == "NOREPLICAS" => {}
                Ok(_) if !active => {}
                Ok(_) => return Err(format!("{node} still accepts writes").into()),
                Err(error) => return Err(format!("the probe write to {node} failed: {error}").into()),
            }
        }
        let outcome = if active { "refused" } else { "accepted" };
        Ok(format!("a probe write was {outcome}"))
    }
}

fn address(context: &FaultContext, node: &str) -> Result<SocketAddr, BoxError> {
    let address = context.system().endpoints().direct_address(node);
    address
        .ok_or_else(|| format!("{node} has no known address; `refuse_writes` needs a system of kind `command`").into())
}
