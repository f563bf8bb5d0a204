//! Carries the workload's calls over gRPC, to the nodes or through gateways.

use std::{collections::BTreeMap, time::Duration};

use async_trait::async_trait;
use bytes::Bytes;
use firedrill_core::base::virtual_time;
use firedrill_proto::chat::v1::{GatewayAddress, SubscribeRequest};
use firedrill_workload::{
    client::{AttemptResult, CallFailure},
    trace_context,
};
use target_service::{
    client::{Attempt, CallError, ChannelOptions, Channels, Client, GatewayPool, StreamEnd, Subscription},
    node::Request,
};

use super::{client::Transport, layout::node_name, wire::stream_event};
use crate::workload::client::{DeviceStream, StreamEvent};

/// The client library's stream idle timeout. It is only a backstop, because devices time out sooner themselves.
const SILENCE_MAX: Duration = Duration::from_secs(8);

/// How clients connect to the service.
pub(super) enum EntryPoint {
    /// Directly to the nodes.
    Nodes(Client),
    /// Through discovered gateways.
    Gateways(GatewayPool),
}

/// The client for one call, and the gateway endpoint that it uses, if any.
struct CallClient {
    client: Client,
    endpoint: Option<GatewayAddress>,
}

/// A gRPC client of the messaging service.
pub(super) struct Grpc {
    /// The path through the links.
    entry_point: EntryPoint,
    /// Bypasses the links, for calls that gateways do not support.
    direct: Client,
    /// A client without addresses, used when no gateway is available.
    unconnected: Client,
    /// Whether the client keeps its first shard map, even when told that it is out of date.
    keeps_map: bool,
}

impl Grpc {
    pub(super) fn new(entry_point: EntryPoint, direct: Client, keeps_map: bool) -> Self {
        let entry_point = match entry_point {
            EntryPoint::Nodes(client) => EntryPoint::Nodes(client.with_silence_max(SILENCE_MAX)),
            gateways @ EntryPoint::Gateways(..) => gateways,
        };
        Self {
            entry_point,
            direct,
            unconnected: Client::new(Channels::new(BTreeMap::new(), ChannelOptions::default())),
            keeps_map,
        }
    }

    /// Returns the client for one call, fetching the shard map first if needed.
    async fn call_client(&self, lane: u64, timeout: Duration) -> CallClient {
        let traceparent = attempt_traceparent();
        let traceparent = traceparent.as_deref();
        let entry = match &self.entry_point {
            EntryPoint::Nodes(client) => CallClient {
                client: traced(client.on_lane(lane).with_timeout(timeout), traceparent),
                endpoint: None,
            },
            EntryPoint::Gateways(gateways) => match gateways.traced_endpoint(lane, traceparent).await {
                Ok(gateway) => {
                    // Just before the workload's own deadline, so that the pool learns of a silent gateway.
                    let timeout = timeout - timeout / 100;
                    let client = gateway.client.with_timeout(timeout).with_silence_max(SILENCE_MAX);
                    CallClient {
                        client: traced(client, traceparent),
                        endpoint: Some(gateway.endpoint),
                    }
                }
                Err(error) => {
                    tracing::debug!(%error, "no gateway");
                    CallClient {
                        client: self.unconnected.clone(),
                        endpoint: None,
                    }
                }
            },
        };
        let router = entry.client.router();
        if router.needs_map() && !(self.keeps_map && router.shards() > 0) {
            // Without a map the call itself fails as not sent, so the error needs no handling here.
            let mapped = entry.client.refresh_routes().await;
            if let Err(error) = &mapped {
                tracing::debug!(%error, "no shard map");
            }
            self.report_gateway_outcome(&entry, &mapped);
        }
        entry
    }

    /// Returns the client for one admin call.
    async fn admin_client(&self, timeout: Duration) -> CallClient {
        let entry = match &self.entry_point {
            EntryPoint::Nodes(_) => self.call_client(0, timeout).await,
            // Gateways do not forward admin calls.
            EntryPoint::Gateways(..) => CallClient {
                client: traced(self.direct.with_timeout(timeout), attempt_traceparent().as_deref()),
                endpoint: None,
            },
        };
        if entry.client.router().needs_map()
            && let Err(error) = entry.client.refresh_routes().await
        {
            tracing::debug!(%error, "no shard map");
        }
        entry
    }

    fn report_gateway_outcome<T>(&self, entry: &CallClient, outcome: &Result<T, CallError>) {
        if let (EntryPoint::Gateways(gateways), Some(endpoint)) = (&self.entry_point, &entry.endpoint) {
            gateways.record_outcome(endpoint, outcome);
        }
    }

    /// Converts an attempt's outcome. If it went through a gateway, the gateway is recorded as the responder.
    fn attempt_result<T>(&self, entry: &CallClient, attempt: Attempt<T>) -> AttemptResult<T> {
        self.report_gateway_outcome(entry, &attempt.outcome);
        let endpoint = entry.endpoint.as_ref().map(|endpoint| endpoint.name.clone());
        let answered_by = attempt
            .target
            .map(|target| endpoint.unwrap_or_else(|| node_name(target.node)));
        // Among errors, only a refusal has a responder.
        let is_answered = matches!(attempt.outcome, Ok(_) | Err(CallError::Refused(_)));
        AttemptResult {
            result: attempt.outcome.map_err(|error| failure(&error)),
            answered_by: answered_by.filter(|_| is_answered),
        }
    }
}

/// Returns the `traceparent` of the current attempt, if there is one.
fn attempt_traceparent() -> Option<String> {
    // Trace ids differ between runs, and so would the size of the requests that carry them.
    trace_context::current()
        .filter(|_| !virtual_time::is_active())
        .map(|attempt| attempt.to_string())
}

/// Makes the calls of `client` part of an attempt's trace. Outside of an attempt they are not traced.
fn traced(client: Client, traceparent: Option<&str>) -> Client {
    match traceparent {
        Some(traceparent) => client.with_traceparent(traceparent),
        None => client.traced_under(None),
    }
}

pub(crate) fn failure(error: &CallError) -> CallFailure {
    CallFailure {
        definitely_failed: error.surely_not_done(),
        reason: error.code().to_owned(),
        detail: None,
        retryable: error.may_retry(),
        retry_after: error.retry_after(),
    }
}

#[async_trait]
impl Transport for Grpc {
    async fn call(&self, lane: u64, request: Request, timeout: Duration) -> AttemptResult<Bytes> {
        let entry = match request {
            Request::Fence(_) | Request::Audit(_) => self.admin_client(timeout).await,
            _ => self.call_client(lane, timeout).await,
        };
        let attempt = entry.client.call_encoded(request).await;
        // A stale reader that followed the leader would never ask a former owner, and so miss one that still answers.
        if let Some(target) = attempt.target.filter(|_| self.keeps_map) {
            entry.client.router().rotate(target);
        }
        self.attempt_result(&entry, attempt)
    }

    async fn subscribe(
        &self,
        lane: u64,
        request: SubscribeRequest,
        timeout: Duration,
    ) -> AttemptResult<Box<dyn DeviceStream>> {
        let entry = self.call_client(lane, timeout).await;
        let opened = self.attempt_result(&entry, entry.client.subscribe(request).await);
        opened.map(|stream| Box::new(stream) as Box<dyn DeviceStream>)
    }
}

#[async_trait]
impl DeviceStream for Subscription {
    async fn next(&mut self) -> Result<StreamEvent, CallFailure> {
        match Subscription::next(self).await {
            Ok(event) => Ok(stream_event(event)),
            Err(StreamEnd::Refused(error)) => Err(failure(&error)),
            Err(StreamEnd::Lost(_)) => Err(CallFailure::unknown("lost")),
            Err(StreamEnd::Silent(_)) => Err(CallFailure::unknown("silent")),
            Err(StreamEnd::Closed) => Err(CallFailure::unknown("closed")),
        }
    }
}
