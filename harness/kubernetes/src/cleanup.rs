//! Removes run namespaces and cordons. Each is labelled in the request that creates it, so the labels suffice even if
//! the controller's pod and its journal are gone.

use std::time::Duration;

use firedrill_backend::{CleanupReport, journal::JournalAction};
use firedrill_core::base::RunClock;
use serde_json::{Value, json};

use crate::{
    agent,
    api::{Api, Error, NAMESPACES, NODES, name_of},
    installation::{CONTROLLER_LABEL, Installation, RUN_LABEL, run_key},
};

/// Maximum wait for a namespace to disappear.
const DELETE_TIMEOUT: Duration = Duration::from_secs(120);
const POLL_INTERVAL: Duration = Duration::from_millis(250);

/// Removes the namespaces and cordons of this controller's predecessors. Call it before the first run. Does nothing
/// outside the Helm chart.
///
/// # Errors
/// Fails if the API server refuses a request.
pub async fn clean_up_orphans() -> Result<(), Error> {
    match Installation::current() {
        Ok(own) => remove(&Api::in_cluster()?, &format!("{CONTROLLER_LABEL}={}", own.namespace))
            .await
            .map(drop),
        Err(_) => Ok(()),
    }
}

/// Removes what one system of a run created or cordoned, and waits until it is gone.
pub(crate) async fn remove_run(api: &Api, key: &str, clock: RunClock) -> Result<(), Error> {
    let deadline = clock.now().plus(DELETE_TIMEOUT);
    while let Some(name) = remove(api, &format!("{RUN_LABEL}={key}")).await? {
        if clock.now() >= deadline {
            let text = format!("namespace {name} is still terminating after {DELETE_TIMEOUT:?}");
            return Err(Error::new(text));
        }
        clock.sleep(POLL_INTERVAL).await;
    }
    Ok(())
}

/// Uncordons the nodes and deletes the namespaces that match `selector`. Returns one that still exists.
async fn remove(api: &Api, selector: &str) -> Result<Option<String>, Error> {
    for node in api.list::<Value>(NODES, selector).await?.items {
        uncordon(api, name_of(&node)).await?;
    }
    let namespaces = api.list::<Value>(NAMESPACES, selector).await?.items;
    for namespace in namespaces.iter().filter(|it| it["status"]["phase"] != "Terminating") {
        let uid = namespace["metadata"]["uid"].as_str().unwrap_or_default();
        api.delete(NAMESPACES, name_of(namespace), uid).await?;
    }
    Ok(namespaces.first().map(|it| name_of(it).to_owned()))
}

pub(crate) async fn uncordon(api: &Api, host: &str) -> Result<(), Error> {
    let patch = json!({
        "metadata": { "labels": { RUN_LABEL: null, CONTROLLER_LABEL: null } },
        "spec": { "unschedulable": null },
    });
    api.patch(NODES, host, &patch).await.map(drop)
}

/// Undoes the outstanding journal actions of a controller's run or an agent's lease.
pub(crate) async fn undo(run: String, actions: Vec<JournalAction>, clock: RunClock) -> CleanupReport {
    let mut report = CleanupReport::default();
    for action in actions {
        let undone = match &action {
            JournalAction::Kubernetes { system } => {
                async { remove_run(&Api::in_cluster()?, &run_key(&run, system), clock).await }.await
            }
            other => agent::undo(other).map_err(Error::of(format!("undo {other:?}"))),
        };
        report.left.extend(undone.err().map(|error| error.to_string()));
    }
    report
}
