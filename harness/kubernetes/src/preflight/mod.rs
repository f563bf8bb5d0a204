//! Refuses a run before anything changes: for an unsupported scenario, a missing opt-in, permission or agent, or too
//! many targets.

mod attached;
mod support;

use firedrill::plan::{self, Plan};
use firedrill_backend::{Capability, LinkId};
use firedrill_system::{System, SystemSpec};
use serde_json::Value;

pub(crate) use self::attached::Attached;
use self::support::{PodChanges, command, steps};
use crate::{
    agent,
    api::{Api, Error, NODES, name_of},
    installation::{ALLOWED, DRAIN_LABEL, Installation, RUN_NAMESPACE_PREFIX},
    pod::Pod,
};

/// Returns the first reason why this controller cannot run `plan`.
pub(crate) fn missing(plan: &Plan) -> Option<String> {
    let check = || {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
        runtime.map_err(Error::of("start a runtime"))?.block_on(async {
            let (own, api) = (Installation::current()?, Api::in_cluster()?);
            for spec in &plan.systems {
                check_system(&api, &own, plan, spec).await?;
            }
            Ok::<_, Error>(())
        })
    };
    // The caller may be inside a runtime.
    let checked = std::thread::scope(|scope| scope.spawn(check).join());
    let checked = checked.unwrap_or_else(|panic| std::panic::resume_unwind(panic));
    checked.err().map(|error| error.to_string())
}

/// Builds the system without starting it. Fails if the backend cannot run it in any cluster.
fn supported(plan: &Plan, spec: &SystemSpec) -> Result<Box<dyn System>, Error> {
    let system = plan::build_system(spec, plan.seed, None).map_err(Error::of("build the system"))?;
    support::unsupported(plan, spec, system.as_ref()).map_or(Ok(system), |why| Err(Error::new(why)))
}

/// Describes the pods and hosts that a run of `plan` could hit. Fails if they have not opted in.
pub(crate) async fn describe_targets(api: &Api, plan: &Plan) -> Result<Vec<String>, Error> {
    let mut lines = Vec::new();
    for spec in &plan.systems {
        let system = supported(plan, spec)?;
        let attached = Attached::of(api, plan, spec).await?;
        match &attached {
            None => lines.push(format!(
                "{}: {} new pods in a new namespace {RUN_NAMESPACE_PREFIX}*, which is deleted afterwards",
                spec.name,
                system.topology().nodes.len()
            )),
            Some(Attached {
                namespace,
                container,
                pods,
            }) => {
                for (node, pod) in system.topology().nodes.iter().zip(pods) {
                    let (name, uid, host) = (pod.name(), pod.uid(), pod.host());
                    lines.push(format!(
                        "{}: container {container} of pod {namespace}/{name} ({uid}) on {host}",
                        node.name
                    ));
                }
            }
        }
        if PodChanges::of(steps(plan, spec)).cordons {
            let hosts = api
                .list::<Value>(NODES, &format!("{DRAIN_LABEL}={ALLOWED}"))
                .await?
                .items;
            let hosts: Vec<&str> = hosts.iter().map(name_of).collect();
            lines.push(format!("hosts that allow a cordon: [{}]", hosts.join(", ")));
        }
    }
    Ok(lines)
}

async fn check_system(api: &Api, own: &Installation, plan: &Plan, spec: &SystemSpec) -> Result<(), Error> {
    let system = supported(plan, spec)?;
    let (count, limit) = (system.topology().nodes.len(), own.targets_max);
    if count > limit {
        return Err(Error::new(format!(
            "system `{}` has {count} nodes, but this controller allows {limit} targets; raise the chart's `maxTargets`",
            spec.name
        )));
    }
    check_permissions(api, plan, spec).await?;
    let attached = Attached::of(api, plan, spec).await?;
    let mut agents = api.component(&own.namespace, "agent").await?;
    if let Some(Attached { pods, .. }) = &attached {
        if let Some(pod) = pods.iter().find(|pod| agents.iter().all(|it| it.host() != pod.host())) {
            return Err(Error::new(format!(
                "no agent runs on {}, the host of pod {}; check the chart's `agent.nodeSelector` and `agent.tolerations`",
                pod.host(),
                pod.name()
            )));
        }
        agents.retain(|agent| pods.iter().any(|pod| pod.host() == agent.host()));
    }
    if agents.is_empty() {
        let namespace = &own.namespace;
        return Err(Error::new(format!(
            "no agent is running; see `kubectl -n {namespace} describe daemonset firedrill-agent`"
        )));
    }
    for agent in &agents {
        check_agent(agent, plan, spec, system.as_ref()).await?;
        if PodChanges::of(steps(plan, spec)).cordons {
            check_drainable(&api.get(NODES, agent.host()).await?)?;
        }
    }
    let count = command(spec).and_then(|it| it.generators).unwrap_or(0);
    generators(api, own, count.into()).await.map(drop)
}

async fn check_permissions(api: &Api, plan: &Plan, spec: &SystemSpec) -> Result<(), Error> {
    let changes = PodChanges::of(steps(plan, spec));
    let mut needed = vec![("list", "namespaces"), ("list", "nodes")];
    let (namespace, remedy) = match command(spec).and_then(|it| it.pods.as_ref()) {
        Some(pods) => {
            needed.extend([
                ("list", "pods"),
                ("watch", "pods"),
                ("delete", "pods"),
                ("get", "pods/log"),
                ("list", "services"),
            ]);
            if changes.evicts {
                needed.push(("create", "pods/eviction"));
            }
            if changes.patches {
                needed.extend([("get", "statefulsets.apps"), ("patch", "statefulsets.apps")]);
            }
            (
                attached::namespace(pods)?,
                "add the namespace to the chart's `attachNamespaces`",
            )
        }
        None => {
            needed.extend([
                ("create", "namespaces"),
                ("delete", "namespaces"),
                ("create", "rolebindings.rbac.authorization.k8s.io"),
            ]);
            ("", "set the chart's `allowDeploy`")
        }
    };
    let drain = changes
        .cordons
        .then_some(("patch", "nodes", "set the chart's `allowDrain`"));
    for (verb, resource, remedy) in needed.into_iter().map(|(verb, it)| (verb, it, remedy)).chain(drain) {
        let namespace = if matches!(resource, "nodes" | "namespaces") {
            ""
        } else {
            namespace
        };
        if !api.may(verb, resource, namespace).await? {
            let place = if namespace.is_empty() {
                String::new()
            } else {
                format!(" in namespace {namespace}")
            };
            return Err(Error::new(format!(
                "the controller may not {verb} {resource}{place}; {remedy}"
            )));
        }
    }
    Ok(())
}

async fn check_agent(agent: &Pod, plan: &Plan, spec: &SystemSpec, system: &dyn System) -> Result<(), Error> {
    let features = agent::client::describe(agent).await?;
    let needs = |capability| {
        let mut all = steps(plan, spec).map(|step| step.fault.needs());
        all.any(|needs| needs.contains(&Capability::LINKS) && needs.contains(&capability))
    };
    let nodes = &system.topology().nodes;
    let mut pairs = nodes
        .iter()
        .flat_map(|from| nodes.iter().map(|to| LinkId::between(&from.name, &to.name)));
    let delays = needs(Capability::DELAY) || pairs.any(|link| !system.endpoints().base_latency(&link).is_zero());
    for (is_needed, why, what) in [
        (
            needs(Capability::LINKS),
            features.no_filter,
            "filter packets, which needs nftables",
        ),
        (
            needs(Capability::BANDWIDTH),
            features.no_bandwidth,
            "limit bandwidth, which needs the kernel's ifb and htb",
        ),
        (
            delays,
            features.no_delay,
            "delay packets, which needs the kernel's netem; `plane: client` works without it",
        ),
    ] {
        if let Some(why) = why.filter(|_| is_needed) {
            return Err(Error::new(format!(
                "the agent on {} cannot {what}: {why}",
                agent.host()
            )));
        }
    }
    Ok(())
}

/// Fails unless a run may cordon the Kubernetes node `host`.
pub(crate) fn check_drainable(host: &Value) -> Result<(), Error> {
    let name = name_of(host);
    if host["metadata"]["labels"][DRAIN_LABEL] != ALLOWED {
        let remedy = format!("`kubectl label node {name} {DRAIN_LABEL}={ALLOWED}`");
        return Err(Error::new(format!(
            "`drain_host` could cordon {name}, which has not opted in; use {remedy}"
        )));
    }
    match host["spec"]["unschedulable"] == true {
        true => Err(Error::new(format!(
            "{name} is already cordoned, and a drain would undo that; uncordon it first"
        ))),
        false => Ok(()),
    }
}

/// Returns at least `count` ready generator pods.
pub(crate) async fn generators(api: &Api, own: &Installation, count: usize) -> Result<Vec<Pod>, Error> {
    let mut pods = api.component(&own.namespace, "generator").await?;
    pods.retain(Pod::is_ready);
    match pods.len() {
        ready if ready < count => Err(Error::new(format!(
            "the scenario sets `generators: {count}`, but {ready} generator pods are ready; raise the chart's `generators`"
        ))),
        _ => Ok(pods),
    }
}
