//! Implements `firedrill.v1.Controller` on a [`Controller`].

use std::{ops::RangeInclusive, path::PathBuf, pin::Pin, sync::Arc, time::Duration};

use firedrill::controller::{ClusterGuard, Controller, InjectedFault, LiveEvent, RunError, RunOutcome, StartRequest};
use firedrill_core::history::TraceContext;
use firedrill_proto::firedrill::{v1 as wire, v1::controller_server::Controller as Wire};
use serde_json::{Value, json};
use tokio::{io::AsyncReadExt as _, sync::mpsc};
use tokio_stream::{Stream, StreamExt as _, wrappers::ReceiverStream};
use tonic::{Request, Response, Status};

use super::{
    audit::{AuditLog, Call},
    convert::{self, to_status},
    results,
};

/// Upper limit of every lease and timeout, in milliseconds.
const DURATION_MS_MAX: u32 = 600_000;
const CLUSTER_LEASE_MS_MIN: u32 = 1_000;
const CLUSTER_LEASE_MS_DEFAULT: u32 = 30_000;
/// Size of the parts of a download.
const CHUNK_BYTES: u64 = 256 << 10;

type Reply<T> = Result<Response<T>, Status>;
type Streamed<T> = Pin<Box<dyn Stream<Item = Result<T, Status>> + Send>>;

/// Adapts gRPC requests to [`Controller`] calls.
#[derive(Debug)]
pub(super) struct ControllerService {
    pub(super) controller: Controller,
    pub(super) audit: Arc<AuditLog>,
}

impl ControllerService {
    fn cluster(&self, run: &str) -> Result<ClusterGuard, Status> {
        self.controller.cluster(run).map_err(to_status)
    }

    /// Runs and records `work`, both to the end even if the caller disconnects.
    async fn audited<T: Send + 'static>(
        &self,
        call: Call,
        work: impl Future<Output = Result<T, RunError>> + Send + 'static,
        describe: fn(&T) -> Value,
    ) -> Result<T, Status> {
        let audit = Arc::clone(&self.audit);
        let done = tokio::spawn(async move { audit.record(call, work, describe).await }).await;
        done.map_err(|error| Status::internal(error.to_string()))?
            .map_err(to_status)
    }
}

/// Describes `request` for the audit log.
fn call<T>(method: &'static str, request: &Request<T>, describe: impl FnOnce(&T) -> Value) -> Call {
    Call {
        method,
        peer: request.remote_addr(),
        request: describe(request.get_ref()),
        adds_faults: matches!(method, "StartRun" | "StartCluster" | "Inject"),
    }
}

/// Converts the scenario of a `request` that starts a run, and describes it for the audit log.
fn start_request<T>(method: &'static str, request: &Request<T>, it: wire::StartRunRequest) -> (Call, StartRequest) {
    let described =
        json!({ "scenario": it.scenario_yaml, "seed": it.seed, "backend": it.backend, "out_dir": it.out_dir });
    let parent = request.metadata().get("traceparent");
    let start = StartRequest {
        parent: parent.and_then(|value| TraceContext::parse(value.to_str().ok()?)),
        yaml: it.scenario_yaml,
        path: it.scenario_path,
        seed: it.seed,
        backend: it.backend,
        keep_data: it.keep_data,
        fail_fast: it.fail_fast,
        reproduce: None,
        namespace: it.namespace,
        dir: (!it.out_dir.is_empty()).then(|| PathBuf::from(it.out_dir)),
    };
    (call(method, request, |_| described), start)
}

/// Runs `work` off the worker threads, on which all runs time their faults.
async fn blocking<T: Send + 'static>(
    work: impl FnOnce() -> Result<T, RunError> + Send + 'static,
) -> Result<T, RunError> {
    let done = tokio::task::spawn_blocking(work).await;
    done.map_err(|error| RunError::Failure(error.to_string()))?
}

fn duration(field: &str, ms: u32, range: RangeInclusive<u32>) -> Result<Duration, RunError> {
    if !range.contains(&ms) {
        let (min, max) = range.into_inner();
        return Err(RunError::InvalidArgument(format!(
            "{field} is {ms}, but must be from {min} to {max}"
        )));
    }
    Ok(Duration::from_millis(ms.into()))
}

#[tonic::async_trait]
impl Wire for ControllerService {
    type WatchRunStream = Streamed<wire::RunEvent>;
    type DownloadArtifactStream = Streamed<wire::DownloadArtifactResponse>;

    async fn start_run(&self, request: Request<wire::StartRunRequest>) -> Reply<wire::StartRunResponse> {
        let (call, request) = start_request("StartRun", &request, request.get_ref().clone());
        let controller = self.controller.clone();
        let start = blocking(move || controller.start(request));
        let info = self.audited(call, start, |it| json!({ "run": it.id })).await?;
        Ok(Response::new(wire::StartRunResponse {
            run: info.id,
            dir: info.dir.display().to_string(),
        }))
    }

    async fn watch_run(&self, request: Request<wire::WatchRunRequest>) -> Reply<Self::WatchRunStream> {
        let wire::WatchRunRequest { run, after_sequence } = request.into_inner();
        let feed = self.controller.feed(&run).map_err(to_status)?;
        let mut sequence = 0;
        let events = ReceiverStream::new(feed.follow()).filter_map(move |event| {
            let is_progress = matches!(event, LiveEvent::Progress(_));
            sequence += u64::from(!is_progress);
            let is_new = sequence > after_sequence || (is_progress && sequence == after_sequence);
            (is_new || matches!(event, LiveEvent::RunOutcome(_))).then(|| Ok(convert::event(event, sequence)))
        });
        Ok(Response::new(Box::pin(events)))
    }

    async fn abort_run(&self, request: Request<wire::AbortRunRequest>) -> Reply<wire::AbortRunResponse> {
        let call = call("AbortRun", &request, |it| json!({ "run": it.run }));
        let controller = self.controller.clone();
        let abort = async move { controller.abort(&request.get_ref().run) };
        self.audited(call, abort, |()| json!({})).await?;
        Ok(Response::new(wire::AbortRunResponse {}))
    }

    async fn get_run(&self, request: Request<wire::GetRunRequest>) -> Reply<wire::Run> {
        let info = self.controller.get(&request.into_inner().run).map_err(to_status)?;
        Ok(Response::new(convert::run(info)))
    }

    async fn list_runs(&self, _request: Request<wire::ListRunsRequest>) -> Reply<wire::ListRunsResponse> {
        // Complete results could exceed a client's limit on the size of a message.
        let runs = self.controller.list().into_iter().map(|mut info| {
            info.outcome = info.outcome.map(|it| RunOutcome {
                verdict: it.verdict,
                exit_code: it.exit_code,
                reasons: it.reasons,
                ..RunOutcome::default()
            });
            convert::run(info)
        });
        Ok(Response::new(wire::ListRunsResponse { runs: runs.collect() }))
    }

    async fn inject(&self, request: Request<wire::InjectRequest>) -> Reply<wire::InjectResponse> {
        let describe =
            |it: &wire::InjectRequest| json!({ "run": it.run, "step": it.step_yaml, "lease_ms": it.lease_ms });
        let call = call("Inject", &request, describe);
        let (controller, request) = (self.controller.clone(), request.into_inner());
        // Held here, so that a long migration does not keep the cluster of a caller that has gone.
        let _renews_lease = self.controller.cluster(&request.run);
        let inject = async move {
            let lease = duration("lease_ms", request.lease_ms, 1..=DURATION_MS_MAX)?;
            controller.inject(&request.run, &request.step_yaml, lease).await
        };
        let describe = |it: &InjectedFault| json!({ "fault": it.id, "outcome": it.outcome, "targets": it.targets });
        let injected = self.audited(call, inject, describe).await?;
        Ok(Response::new(wire::InjectResponse {
            fault: injected.id,
            state: convert::fault_state(&injected.outcome).into(),
            targets: injected.targets,
            evidence: injected.evidence,
            migration: convert::migration_end(injected.migration).into(),
        }))
    }

    async fn heal(&self, request: Request<wire::HealRequest>) -> Reply<wire::HealResponse> {
        let call = call("Heal", &request, |it| json!({ "run": it.run, "fault": it.fault }));
        let (controller, wire::HealRequest { run, fault }) = (self.controller.clone(), request.into_inner());
        let _renews_lease = self.controller.cluster(&run);
        let heal = async move { controller.heal(&run, Some(&*fault).filter(|it| !it.is_empty())).await };
        let healed = self.audited(call, heal, |it| json!({ "healed": it })).await?;
        Ok(Response::new(wire::HealResponse { healed }))
    }

    async fn list_faults(&self, _request: Request<wire::ListFaultsRequest>) -> Reply<wire::ListFaultsResponse> {
        let kinds = firedrill_fault::all().iter();
        let faults = kinds.map(|kind| convert::fault_kind(kind)).collect();
        Ok(Response::new(wire::ListFaultsResponse { faults }))
    }

    async fn start_cluster(&self, request: Request<wire::StartClusterRequest>) -> Reply<wire::StartClusterResponse> {
        let wire::StartClusterRequest { scenario, lease_ms } = request.get_ref().clone();
        let (call, request) = start_request("StartCluster", &request, scenario.unwrap_or_default());
        let controller = self.controller.clone();
        let start = blocking(move || {
            let lease_ms = if lease_ms == 0 {
                CLUSTER_LEASE_MS_DEFAULT
            } else {
                lease_ms
            };
            let lease = duration("lease_ms", lease_ms, CLUSTER_LEASE_MS_MIN..=DURATION_MS_MAX)?;
            controller.start_cluster(request, lease)
        });
        let info = self.audited(call, start, |it| json!({ "run": it.id })).await?;
        let cluster = self.cluster(&info.id)?;
        let nodes = cluster.nodes().await.map_err(to_status)?;
        Ok(Response::new(wire::StartClusterResponse {
            run: info.id,
            dir: info.dir.display().to_string(),
            nodes: nodes.into_iter().map(convert::node).collect(),
            has_load: cluster.has_load(),
        }))
    }

    async fn renew_lease(&self, request: Request<wire::RenewLeaseRequest>) -> Reply<wire::RenewLeaseResponse> {
        let now = self.cluster(&request.get_ref().run)?.now().await.map_err(to_status)?;
        Ok(Response::new(wire::RenewLeaseResponse { now_ns: now.0 }))
    }

    async fn list_nodes(&self, request: Request<wire::ListNodesRequest>) -> Reply<wire::ListNodesResponse> {
        let nodes = self.cluster(&request.get_ref().run)?.nodes().await.map_err(to_status)?;
        let nodes = nodes.into_iter().map(convert::node).collect();
        Ok(Response::new(wire::ListNodesResponse { nodes }))
    }

    async fn start_caller_load(
        &self,
        request: Request<wire::StartCallerLoadRequest>,
    ) -> Reply<wire::StartCallerLoadResponse> {
        let wire::StartCallerLoadRequest { run, rate, writes } = request.into_inner();
        let schedule = self.cluster(&run)?.start_caller_load(rate, writes).await;
        let schedule = schedule.map_err(to_status)?;
        Ok(Response::new(wire::StartCallerLoadResponse {
            first_ns: schedule.first.0,
            interval_ns: schedule.interval_ns,
        }))
    }

    async fn submit_operations(
        &self,
        request: Request<wire::SubmitOperationsRequest>,
    ) -> Reply<wire::SubmitOperationsResponse> {
        let wire::SubmitOperationsRequest { run, operations } = request.into_inner();
        let operations: Result<Vec<_>, _> = operations.into_iter().map(convert::caller_operation).collect();
        let submitted = self.cluster(&run)?.submit(&operations.map_err(to_status)?).await;
        submitted.map_err(to_status)?;
        Ok(Response::new(wire::SubmitOperationsResponse {}))
    }

    async fn wait_for_steady_state(
        &self,
        request: Request<wire::WaitForSteadyStateRequest>,
    ) -> Reply<wire::WaitForSteadyStateResponse> {
        self.cluster(&request.get_ref().run)?
            .steady()
            .await
            .map_err(to_status)?;
        Ok(Response::new(wire::WaitForSteadyStateResponse {}))
    }

    async fn wait_for_recovery(
        &self,
        request: Request<wire::WaitForRecoveryRequest>,
    ) -> Reply<wire::WaitForRecoveryResponse> {
        let wire::WaitForRecoveryRequest { run, fault, timeout_ms } = request.into_inner();
        let timeout = duration("timeout_ms", timeout_ms, 1..=DURATION_MS_MAX).map_err(to_status)?;
        let status = self
            .cluster(&run)?
            .recovered(&fault, timeout)
            .await
            .map_err(to_status)?;
        Ok(Response::new(wire::WaitForRecoveryResponse {
            recovered: status.recovered,
            recovery: status.rows.iter().map(results::recovery).collect(),
        }))
    }

    async fn settle(&self, request: Request<wire::SettleRequest>) -> Reply<wire::SettleResponse> {
        let call = call("Settle", &request, |it| json!({ "run": it.run }));
        let cluster = self.cluster(&request.get_ref().run)?;
        let settled = self.audit.record(call, cluster.settle(), |_| json!({})).await;
        let last_id = settled.map_err(to_status)?;
        Ok(Response::new(wire::SettleResponse { last_id }))
    }

    async fn finish(&self, request: Request<wire::FinishRequest>) -> Reply<wire::RunEnded> {
        let call = call("Finish", &request, |it| json!({ "run": it.run }));
        let wire::FinishRequest { run, read_back } = request.into_inner();
        let cluster = self.cluster(&run)?;
        let finish = async move {
            match &read_back {
                Some(read) => cluster.finish(Some(&read.ids), &read.acknowledged_late).await,
                None => cluster.finish(None, &[]).await,
            }
        };
        let outcome = self
            .audited(call, finish, |it| json!({ "verdict": it.verdict }))
            .await?;
        Ok(Response::new(results::run_ended(outcome)))
    }

    async fn list_artifacts(&self, request: Request<wire::ListArtifactsRequest>) -> Reply<wire::ListArtifactsResponse> {
        let files = self.controller.artifacts(&request.get_ref().run).map_err(to_status)?;
        let artifacts = files.into_iter().map(|(name, bytes)| wire::Artifact { name, bytes });
        let artifacts = artifacts.collect();
        Ok(Response::new(wire::ListArtifactsResponse { artifacts }))
    }

    async fn download_artifact(
        &self,
        request: Request<wire::DownloadArtifactRequest>,
    ) -> Reply<Self::DownloadArtifactStream> {
        let wire::DownloadArtifactRequest { run, name } = request.into_inner();
        let file = self.controller.open_artifact(&run, &name).map_err(to_status)?;
        let (chunks, received) = mpsc::channel(2);
        let mut file = tokio::fs::File::from_std(file);
        tokio::spawn(async move {
            loop {
                let mut data = Vec::new();
                let chunk = match (&mut file).take(CHUNK_BYTES).read_to_end(&mut data).await {
                    Ok(0) => return,
                    Ok(_) => Ok(wire::DownloadArtifactResponse { data }),
                    Err(error) => Err(to_status(RunError::Failure(format!("failed to read {name}: {error}")))),
                };
                let is_last = chunk.is_err();
                if chunks.send(chunk).await.is_err() || is_last {
                    return;
                }
            }
        });
        Ok(Response::new(Box::pin(ReceiverStream::new(received))))
    }
}
