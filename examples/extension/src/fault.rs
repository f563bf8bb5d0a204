//! The `refuse_writes` fault: Redis rejects writes, as it does when it has too few replicas.

use std::net::SocketAddr;

use async_trait::async_trait;
use firedrill::{
    fault::{
        FaultGroup, FaultKind, FaultKindInfo, Injector, InjectorContext, InjectorError, ResolveContext, ResolvedFault,
        SpecError,
    },
    target::{self, NodeName, Target, Topology},
};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::resp::{self, Error};

firedrill::fault::register_fault!(RefuseWrites);

/// Makes Redis nodes reject writes. The heal resets `min-replicas-to-write` to 0, its default.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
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

    fn check(&self, topology: &Topology) -> Result<(), SpecError> {
        Ok(target::check(&self.0, topology)?)
    }

    fn targets(&self) -> Vec<&Target> {
        vec![&self.0]
    }

    fn resolve(&self, context: &mut ResolveContext<'_>) -> Result<ResolvedFault, SpecError> {
        let nodes = context.nodes(&self.0)?;
        Ok(ResolvedFault {
            affected: nodes.clone(),
            ..ResolvedFault::custom(MinReplicas(nodes.clone()), nodes)
        })
    }
}

#[derive(Debug)]
struct MinReplicas(Vec<NodeName>);

#[async_trait]
impl Injector for MinReplicas {
    async fn set(&self, context: InjectorContext<'_>, active: bool) -> Result<String, InjectorError> {
        let replicas = if active { "1000" } else { "0" };
        let command = ["CONFIG", "SET", "min-replicas-to-write", replicas].map(str::as_bytes);
        for node in &self.0 {
            resp::call(address(context, node)?, &command).await?;
        }
        Ok(format!("set min-replicas-to-write to {replicas}"))
    }

    // Tries a write, because reading the setting back would not show that it has any effect.
    async fn verify(&self, context: InjectorContext<'_>, active: bool) -> Result<String, InjectorError> {
        for node in &self.0 {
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

fn address(context: InjectorContext<'_>, node: &str) -> Result<SocketAddr, InjectorError> {
    let address = context.system.direct_address(node);
    address
        .ok_or_else(|| format!("{node} has no known address; `refuse_writes` needs a system of kind `command`").into())
}
