//! An Indexed Job whose pods each serve a controller, so that a batch can spread its runs over a cluster.

use std::{collections::BTreeSet, sync::Mutex, time::Duration};

use firedrill_core::base::{RunClock, lock};
use serde_json::{Value, json};
use tonic::transport::Channel;

use crate::{
    api::{self, Error},
    remote::{CONTROLLER_PORT, Cluster},
};

/// The caller keeps the Job's deadline this far ahead, so the Job ends soon after a caller that was killed.
const LEASE: Duration = Duration::from_secs(60);
/// How long a run waits while no pod works at all, for example because its image is being pulled.
const READY_TIMEOUT: Duration = Duration::from_secs(300);
const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// How many pods may be lost for each index.
const REPLACEMENTS: u32 = 10;

/// The pods of one Job.
pub struct Runners {
    cluster: Cluster,
    /// The name of the Job and of its Secret.
    pub name: String,
    uid: String,
    /// The names of the pods that have a run.
    busy: Mutex<BTreeSet<String>>,
    lease: tokio::task::JoinHandle<()>,
}

impl Runners {
    /// Creates a Job of `count` pods with this `spec`, whose first container serves callers that have the `token`.
    ///
    /// # Errors
    /// Fails if `spec` is invalid, or if the user may not create Jobs and Secrets.
    pub async fn create(cluster: Cluster, count: u16, spec: Value, token: &str) -> Result<Self, Error> {
        let clock = RunClock::start();
        let name = format!("firedrill-batch-{:x}", clock.origin_monotonic_ns());
        let (api, jobs) = (cluster.api.clone(), api::path(&cluster.namespace, "jobs"));
        let job = json!({
            "metadata": { "name": name },
            "spec": {
                "completionMode": "Indexed",
                "completions": count,
                "parallelism": count,
                "backoffLimit": REPLACEMENTS * u32::from(count),
                "activeDeadlineSeconds": LEASE.as_secs(),
                "ttlSecondsAfterFinished": 0,
                "template": { "spec": serving(spec, &name)? },
            },
        });
        let uid = api.create(&jobs, &job).await?["metadata"]["uid"]
            .as_str()
            .unwrap_or_default()
            .to_owned();
        let owner = json!({ "apiVersion": "batch/v1", "kind": "Job", "name": name, "uid": uid });
        let secret =
            json!({ "metadata": { "name": name, "ownerReferences": [owner] }, "stringData": { "token": token } });
        api.create(&api::path(&cluster.namespace, "secrets"), &secret).await?;
        let renewed = name.clone();
        let lease = tokio::spawn(async move {
            loop {
                clock.sleep(LEASE / 6).await;
                let deadline = Duration::from_nanos(clock.now().0) + LEASE;
                // If renewals keep failing, the pods end, and the runs report that.
                let _ = api
                    .patch(
                        &jobs,
                        &renewed,
                        &json!({ "spec": { "activeDeadlineSeconds": deadline.as_secs() } }),
                    )
                    .await;
            }
        });
        Ok(Self {
            cluster,
            name,
            uid,
            busy: Mutex::default(),
            lease,
        })
    }

    /// Waits for a pod without a run, and returns its name and a channel to its controller.
    ///
    /// # Errors
    /// Fails if no pod has worked for five minutes.
    pub async fn acquire(&self) -> Result<(String, Channel), Error> {
        let (clock, namespace) = (RunClock::start(), &self.cluster.namespace);
        let mut worked = clock.now();
        loop {
            let pods = self
                .cluster
                .api
                .pods(namespace, &format!("job-name={}", self.name))
                .await;
            let (pods, error) = pods.map_or_else(|error| (Vec::new(), Some(error.to_string())), |pods| (pods, None));
            let mut why = error
                .or(pods.first().map(|it| it.trouble()))
                .unwrap_or("see the Job's events".to_owned());
            if pods.iter().any(|it| lock(&self.busy).contains(it.name())) {
                worked = clock.now();
            }
            let mut ready = pods.iter().filter(|it| it.is_ready() && !it.is_terminating());
            if let Some(pod) = ready.find(|it| lock(&self.busy).insert(it.name().to_owned())) {
                match self.cluster.forward(namespace, pod.name()).await {
                    Ok(channel) => return Ok((pod.name().to_owned(), channel)),
                    Err(error) => why = error.to_string(),
                }
                lock(&self.busy).remove(pod.name());
            }
            if clock.now().since(worked) > READY_TIMEOUT {
                return Err(Error::new(format!("no pod of the Job {} is ready: {why}", self.name)));
            }
            clock.sleep(POLL_INTERVAL).await;
        }
    }

    /// Frees `pod` for the next run. With `replaces`, deletes it instead, and Kubernetes starts another.
    pub async fn release(&self, pod: &str, replaces: bool) {
        let (api, pods) = (&self.cluster.api, api::path(&self.cluster.namespace, "pods"));
        if replaces && let Ok(found) = api.get(&pods, pod).await {
            // A pod that stays and is still busy refuses its next run.
            let _ = api
                .delete(&pods, pod, found["metadata"]["uid"].as_str().unwrap_or_default())
                .await;
        }
        lock(&self.busy).remove(pod);
    }

    /// Deletes the Job, and with it its pods and its Secret.
    ///
    /// # Errors
    /// Fails if the API server refuses.
    pub async fn remove(&self) -> Result<(), Error> {
        self.lease.abort();
        self.cluster
            .api
            .delete(&api::path(&self.cluster.namespace, "jobs"), &self.name, &self.uid)
            .await
    }
}

/// Makes the first container of `spec` serve a controller, with the token in the Secret `secret`.
fn serving(mut spec: Value, secret: &str) -> Result<Value, Error> {
    let container = spec
        .pointer_mut("/containers/0")
        .filter(|it| it["image"].is_string() && it["command"].is_null() && it["args"].is_null());
    let container = container.ok_or_else(|| {
        Error::new(
            "the pod spec needs a container without a command, as in `containers: [{ name: runner, image: IMAGE }]`",
        )
    })?;
    let append = |list: &mut Value, more: Value| {
        *list = [&*list, &more]
            .into_iter()
            .filter_map(Value::as_array)
            .flatten()
            .cloned()
            .collect();
    };
    // Only a port-forward reaches the loopback address. The Job would not replace an evicted pod that exits with 0.
    let serve = format!(
        "firedrill serve --listen=127.0.0.1:{CONTROLLER_PORT} --token-file=/etc/firedrill/token --allow-any --max-runs=1 & \
         trap 'exit 1' TERM; wait; exit 1"
    );
    container["command"] = json!(["sh", "-c", serve]);
    container["workingDir"] = "/var/lib/firedrill".into();
    container["startupProbe"] = json!({
        "exec": { "command": ["grep", "-q", format!(":{CONTROLLER_PORT:04X} 00000000:0000 0A"), "/proc/net/tcp"] },
        "periodSeconds": 1,
        "failureThreshold": 120,
    });
    append(
        &mut container["env"],
        json!([{ "name": "FIREDRILL_STATE_DIR", "value": "/var/lib/firedrill/state" }]),
    );
    append(
        &mut container["volumeMounts"],
        json!([{ "name": "firedrill-token", "mountPath": "/etc/firedrill" }, { "name": "firedrill-runs", "mountPath": "/var/lib/firedrill" }]),
    );
    append(
        &mut spec["volumes"],
        json!([{ "name": "firedrill-token", "secret": { "secretName": secret } }, { "name": "firedrill-runs", "emptyDir": {} }]),
    );
    spec["restartPolicy"] = "Never".into();
    spec["automountServiceAccountToken"] = false.into();
    Ok(spec)
}
