//! What the Helm chart tells its pods, and the labels that the backend sets or requires.

use crate::api::Error;

/// On a namespace, with the value [`ALLOWED`]: runs may attach to its pods.
pub(crate) const ATTACH_LABEL: &str = "firedrill.attach";
/// On a Kubernetes node, with the value [`ALLOWED`]: runs may cordon it.
pub(crate) const DRAIN_LABEL: &str = "firedrill.drain";
pub(crate) const ALLOWED: &str = "allowed";
/// On what a run created or cordoned: its [`run_key`].
pub(crate) const RUN_LABEL: &str = "firedrill.run";
/// On the same objects: the namespace of the run's controller.
pub(crate) const CONTROLLER_LABEL: &str = "firedrill.controller";
/// On the chart's pods: `controller`, `agent` or `generator`.
pub(crate) const COMPONENT_LABEL: &str = "firedrill.component";
/// The chart's admission policy lets the controller create only namespaces with this prefix.
pub(crate) const RUN_NAMESPACE_PREFIX: &str = "firedrill-run-";

/// The settings of the controller's pod.
#[derive(Clone, Debug)]
pub(crate) struct Installation {
    /// The namespace of the chart's pods.
    pub(crate) namespace: String,
    /// The image of the chart's pods, which also runs the chat service.
    pub(crate) image: String,
    /// Maximum pods per system.
    pub(crate) targets_max: usize,
    /// The storage class of deployed nodes, or `None` for the cluster's default.
    pub(crate) storage_class: Option<String>,
}

impl Installation {
    /// Reads the settings from the environment. Fails outside the controller's pod.
    pub(crate) fn current() -> Result<Self, Error> {
        let get = |name: &str| std::env::var(format!("FIREDRILL_CHART_{name}")).ok();
        let read = || {
            Some(Self {
                namespace: get("NAMESPACE")?,
                image: get("IMAGE")?,
                targets_max: get("MAX_TARGETS")?.parse().ok()?,
                storage_class: get("STORAGE_CLASS").filter(|it| !it.is_empty()),
            })
        };
        read().ok_or_else(|| {
            Error::new(
                "the backend `kubernetes` runs only in the controller of firedrill's Helm chart; use `firedrill run \
                 --backend kubernetes`, and see docs/kubernetes.md",
            )
        })
    }

    /// Returns the ClusterRole that the controller binds in each run namespace.
    pub(crate) fn run_role(&self) -> String {
        format!("firedrill-{}-run", self.namespace)
    }
}

/// Returns a label value that identifies a system of a run.
pub(crate) fn run_key(run: &str, system: &str) -> String {
    format!(
        "{:016x}",
        xxhash_rust::xxh3::xxh3_64(format!("{run}/{system}").as_bytes())
    )
}
