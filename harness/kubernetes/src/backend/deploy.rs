//! Deploys a system in a namespace of its own.
//!
//! Each node is a StatefulSet of one replica, because nodes have different command lines and are stopped and upgraded
//! separately. Its Service gives it an address before it starts, and its volume holds its directory.

use std::{collections::BTreeMap, fs, io, net::IpAddr, path::Path, sync::Arc, time::Duration};

use firedrill_backend::NodeSpec;
use firedrill_core::base::lock;
use serde_json::{Value, json};

use super::{Scope, Shared};
use crate::{
    api::{self, Error, NAMESPACES},
    installation::{CONTROLLER_LABEL, RUN_LABEL, RUN_NAMESPACE_PREFIX},
};

/// Ports are numbered from here, in each pod.
pub(super) const FIRST_PORT: u16 = 7420;
const NODE_LABEL: &str = "firedrill.node";
const CONTAINER: &str = "node";
const FILES_MOUNT: &str = "/firedrill-files";
/// The subdirectory in which [`copy_files`] remembers what it copied.
const COPIED: &str = ".firedrill-copied";
/// Maximum wait for a new RoleBinding to take effect.
const BINDING_TIMEOUT: Duration = Duration::from_secs(10);

/// Copies the files in `from` to the directory `to`, except those that it has copied before with the same content. A
/// file that the node has since consumed or changed therefore stays as it is.
///
/// # Errors
/// Fails if a file cannot be read or written.
pub fn copy_files(from: &Path, to: &Path) -> io::Result<()> {
    fs::create_dir_all(to.join(COPIED))?;
    for (name, content) in directory(from)?.0 {
        let record = to.join(COPIED).join(&name);
        if fs::read_to_string(&record).ok().as_ref() != Some(&content) {
            fs::write(to.join(&name), &content)?;
            fs::write(record, &content)?;
        }
    }
    Ok(())
}

/// Returns the files in `dir` with their contents, and the names of its subdirectories.
fn directory(dir: &Path) -> io::Result<(BTreeMap<String, String>, Vec<String>)> {
    let (mut files, mut dirs) = (BTreeMap::new(), Vec::new());
    for entry in fs::read_dir(dir)? {
        let entry = entry?;
        let name = entry.file_name().display().to_string();
        match entry.path().is_dir() {
            true => dirs.push(name),
            false => drop(files.insert(name, fs::read_to_string(entry.path())?)),
        }
    }
    dirs.sort();
    Ok((files, dirs))
}

fn object(api_version: &str, kind: &str, name: &str, (key, body): (&str, Value)) -> Value {
    json!({ "apiVersion": api_version, "kind": kind, "metadata": { "name": name }, key: body })
}

/// Escapes a text in which Kubernetes would expand `$(NAME)`.
fn literal(text: &str) -> String {
    text.replace('$', "$$")
}

impl Shared {
    /// Returns the labels of everything that this run must remove or uncordon.
    pub(super) fn labels(&self) -> Value {
        json!({ RUN_LABEL: self.key, CONTROLLER_LABEL: self.installation.namespace })
    }

    /// Creates the run's namespace, and gives the controller its rights there.
    pub(super) async fn create_namespace(self: &Arc<Self>) -> Result<Scope, Error> {
        let scope = Scope {
            namespace: format!("{RUN_NAMESPACE_PREFIX}{}", self.key),
            selector: NODE_LABEL.to_owned(),
            container: CONTAINER.to_owned(),
            is_attached: false,
        };
        let mut labels = self.labels();
        labels["pod-security.kubernetes.io/enforce"] = "baseline".into();
        let namespace = json!({ "metadata": { "name": scope.namespace, "labels": labels } });
        self.api.create(NAMESPACES, &namespace).await?;
        let own = &self.installation;
        let binding = json!({
            "metadata": { "name": "firedrill" },
            "roleRef": { "apiGroup": "rbac.authorization.k8s.io", "kind": "ClusterRole", "name": own.run_role() },
            "subjects": [{ "kind": "ServiceAccount", "name": "firedrill-controller", "namespace": own.namespace }],
        });
        self.api
            .create(&api::path(&scope.namespace, "rolebindings"), &binding)
            .await?;
        let deadline = self.clock.now().plus(BINDING_TIMEOUT);
        while !self.api.may("list", "pods", &scope.namespace).await? && self.clock.now() < deadline {
            self.clock.sleep(Duration::from_millis(50)).await;
        }
        self.track_pods(&scope).await?;
        Ok(scope)
    }

    /// Creates or updates the Service of `node`, and returns its address.
    pub(super) async fn apply_service(&self, scope: &Scope, node: &str, ports: &[u16]) -> Result<IpAddr, Error> {
        let ports: Vec<_> = ports
            .iter()
            .map(|port| json!({ "name": format!("tcp-{port}"), "port": port }))
            .collect();
        // Peers must reach a node before it is ready, or no quorum could form.
        let spec = json!({ "selector": { NODE_LABEL: node }, "ports": ports, "publishNotReadyAddresses": true });
        let service = object("v1", "Service", node, ("spec", spec));
        let service = self
            .api
            .apply(&api::path(&scope.namespace, "services"), &service)
            .await?;
        let ip = service["spec"]["clusterIP"].as_str().unwrap_or_default();
        ip.parse()
            .map_err(Error::of(format!("read the address of Service {node}")))
    }

    /// Makes Kubernetes run `node` as its spec says.
    pub(super) async fn deploy(&self, scope: &Scope, node: &NodeSpec) -> Result<(), Error> {
        let apply =
            async |resource, object: Value| self.api.apply(&api::path(&scope.namespace, resource), &object).await;
        let (files, dirs) = directory(&node.dir).map_err(Error::of(format!("read {}", node.dir.display())))?;
        // A new name for new contents keeps the kubelet from mounting a cached copy.
        let files = (!files.is_empty()).then(|| json!(files));
        let hash = |files: &Value| xxhash_rust::xxh3::xxh3_64(files.to_string().as_bytes());
        let config_map = files.as_ref().map(|files| format!("{}-{:x}", node.name, hash(files)));
        if let Some((name, files)) = config_map.as_ref().zip(files) {
            apply("configmaps", object("v1", "ConfigMap", name, ("data", files))).await?;
        }
        let others = lock(&self.nodes).len() - 1;
        let budget = json!({ "minAvailable": others, "selector": {} });
        apply(
            "poddisruptionbudgets",
            object("policy/v1", "PodDisruptionBudget", "nodes", ("spec", budget)),
        )
        .await?;
        let ports: Vec<u16> = node.listens.iter().map(|it| it.port()).collect();
        self.apply_service(scope, &node.name, &ports).await?;
        let spec = json!({
            "replicas": 1,
            "serviceName": node.name,
            // With the default policy, a pod that never becomes ready would block its own replacement.
            "podManagementPolicy": "Parallel",
            "selector": { "matchLabels": { NODE_LABEL: node.name } },
            "template": {
                "metadata": { "labels": { NODE_LABEL: node.name } },
                "spec": self.pod_spec(node, config_map.as_deref(), &dirs).await?,
            },
            "volumeClaimTemplates": [{
                "metadata": { "name": "data" },
                "spec": {
                    "accessModes": ["ReadWriteOnce"],
                    "resources": { "requests": { "storage": "1Gi" } },
                    "storageClassName": self.installation.storage_class,
                },
            }],
        });
        apply(
            "statefulsets",
            object("apps/v1", "StatefulSet", &node.name, ("spec", spec)),
        )
        .await
        .map(drop)
    }

    async fn pod_spec(&self, node: &NodeSpec, config_map: Option<&str>, dirs: &[String]) -> Result<Value, Error> {
        let own_image = &self.installation.image;
        let data = json!({ "name": "data", "mountPath": node.dir });
        let subdirectory = |name| json!({ "name": "data", "mountPath": node.dir.join(name), "subPath": name });
        let mounts: Vec<Value> = [data.clone()]
            .into_iter()
            .chain(dirs.iter().map(subdirectory))
            .collect();
        let program = node.program.display().to_string();
        let command: Vec<String> = [&program].into_iter().chain(&node.args).map(|it| literal(it)).collect();
        let env = node
            .env
            .iter()
            .map(|(name, value)| json!({ "name": name, "value": literal(value) }));
        let agents = self
            .hosts
            .get_or_try_init(|| self.api.component(&self.installation.namespace, "agent"));
        let on_host = |agent: &crate::pod::Pod| json!({ "matchFields": [{ "key": "metadata.name", "operator": "In", "values": [agent.host()] }] });
        let mut spec = json!({
            "containers": [{
                "name": CONTAINER,
                "image": node.image.as_ref().map_or(own_image, |image| &image.name),
                "command": command,
                "env": Vec::from_iter(env),
                "workingDir": node.dir,
                // Without a request, any other work on the host would starve it.
                "resources": { "requests": { "cpu": "100m" } },
                "volumeMounts": mounts,
                "readinessProbe": { "tcpSocket": { "port": node.listens.first().map(|it| it.port()) }, "periodSeconds": 1 },
            }],
            // As process 1, a program without a handler would ignore SIGTERM.
            "shareProcessNamespace": true,
            // The run's own timeout must expire first, or a slow stop would silently become a kill.
            "terminationGracePeriodSeconds": node.stop.timeout.as_secs() + 5,
            "automountServiceAccountToken": false,
            "enableServiceLinks": false,
            "securityContext": { "fsGroup": 914 },
            "affinity": { "nodeAffinity": { "requiredDuringSchedulingIgnoredDuringExecution": {
                "nodeSelectorTerms": Vec::from_iter(agents.await?.iter().map(on_host)),
            }}},
            "topologySpreadConstraints": [{
                "maxSkew": 1,
                "topologyKey": "kubernetes.io/hostname",
                "whenUnsatisfiable": "ScheduleAnyway",
                "labelSelector": { "matchExpressions": [{ "key": NODE_LABEL, "operator": "Exists" }] },
            }],
        });
        if let Some(name) = config_map {
            spec["volumes"] = json!([{ "name": "files", "configMap": { "name": name } }]);
            spec["initContainers"] = json!([{
                "name": "files",
                "image": own_image,
                "command": ["firedrill", "kubernetes", "copy-files", FILES_MOUNT, node.dir],
                "volumeMounts": [data, { "name": "files", "mountPath": FILES_MOUNT }],
            }]);
        }
        Ok(spec)
    }

    /// Removes the pod of a deployed node until its next start. Its volume stays.
    pub(super) async fn scale_to_zero(&self, scope: &Scope, node: &str) -> Result<(), Error> {
        let (path, patch) = (
            api::path(&scope.namespace, "statefulsets"),
            json!({ "spec": { "replicas": 0 } }),
        );
        self.api.patch(&path, node, &patch).await.map(drop)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_changed_files_are_copied_again() {
        let [from, to] = [(); 2].map(|()| tempfile::tempdir().unwrap());
        fs::write(from.path().join("permit"), "").unwrap();
        fs::write(from.path().join("config"), "1").unwrap();
        copy_files(from.path(), to.path()).unwrap();
        fs::remove_file(to.path().join("permit")).unwrap();
        fs::write(from.path().join("config"), "2").unwrap();
        copy_files(from.path(), to.path()).unwrap();
        assert_eq!(
            directory(to.path()).unwrap().0,
            [("config".to_owned(), "2".to_owned())].into()
        );
    }
}
