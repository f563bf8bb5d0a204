//! Requests to the API server. Objects are JSON, or small structs with only the fields in use.

use std::{fmt::Display, time::Duration};

use firedrill_backend::BackendError;
use futures_util::{AsyncBufRead, Stream, StreamExt as _};
use kube::core::{
    Request, WatchEvent,
    params::{DeleteParams, GetParams, ListParams, Patch, PatchParams, PostParams, Preconditions, WatchParams},
    subresource::LogParams,
};
use serde::{Deserialize, de::DeserializeOwned};
use serde_json::{Value, json};

const REQUEST_TIMEOUT: Duration = Duration::from_secs(15);

pub(crate) const NAMESPACES: &str = "/api/v1/namespaces";
pub(crate) const NODES: &str = "/api/v1/nodes";

/// A failure in the cluster. The message has the remedy, if there is one.
#[derive(Debug, thiserror::Error)]
#[error("{message}")]
pub struct Error {
    message: String,
    /// The HTTP status, if the API server answered.
    pub(crate) status: Option<u16>,
}

impl Error {
    pub(crate) fn new(message: impl Into<String>) -> Self {
        Self {
            message: message.into(),
            status: None,
        }
    }

    /// Returns a function that turns an error into a failure to do `what`.
    pub(crate) fn of<E: std::error::Error>(what: impl Display) -> impl FnOnce(E) -> Self {
        move |error| {
            let causes = std::iter::successors(Some(&error as &dyn std::error::Error), |it| it.source());
            let cause = causes.last().map(ToString::to_string).unwrap_or_default();
            Self::new(format!("failed to {what}: {cause}"))
        }
    }

    fn of_request(what: &str, error: kube::Error) -> Self {
        match error {
            kube::Error::Api(status) => {
                let causes = status.details.iter().flat_map(|it| &it.causes);
                let causes: String = causes.map(|it| format!(" ({})", it.message)).collect();
                Self {
                    message: format!("failed to {what}: {}{causes}", status.message),
                    status: Some(status.code),
                }
            }
            other => Self::of(what)(other),
        }
    }
}

impl From<Error> for BackendError {
    fn from(error: Error) -> Self {
        Self::Limit(error.message)
    }
}

impl From<Error> for std::io::Error {
    fn from(error: Error) -> Self {
        Self::other(error)
    }
}

/// Returns the path of a namespaced collection, such as `pods`.
pub(crate) fn path(namespace: &str, resource: &str) -> String {
    let group = match resource {
        "statefulsets" => "apis/apps/v1",
        "jobs" => "apis/batch/v1",
        "poddisruptionbudgets" => "apis/policy/v1",
        "rolebindings" => "apis/rbac.authorization.k8s.io/v1",
        _ => "api/v1",
    };
    format!("/{group}/namespaces/{namespace}/{resource}")
}

/// Returns the name of an object.
pub(crate) fn name_of(object: &Value) -> &str {
    object["metadata"]["name"].as_str().unwrap_or_default()
}

/// The response to a list request.
#[derive(Deserialize)]
pub(crate) struct List<T> {
    pub(crate) metadata: Value,
    pub(crate) items: Vec<T>,
}

/// A client of the API server. Each `path` names a collection.
#[derive(Clone)]
pub(crate) struct Api(pub(crate) kube::Client);

type Built = Result<tonic::codegen::http::Request<Vec<u8>>, kube::core::request::Error>;

impl Api {
    pub(crate) fn new(mut config: kube::Config) -> Result<Self, Error> {
        // The client would otherwise retry an eviction that a budget refuses, and hide the reason.
        config.default_retry = false;
        let client = kube::Client::try_from(config);
        client.map(Self).map_err(Error::of("create a Kubernetes client"))
    }

    /// Returns a client with this pod's service account.
    pub(crate) fn in_cluster() -> Result<Self, Error> {
        Self::new(kube::Config::incluster().map_err(Error::of("read the pod's service account"))?)
    }

    async fn send<T: DeserializeOwned>(&self, what: String, request: Built) -> Result<T, Error> {
        let response = Box::pin(self.0.request_text(request.map_err(Error::of(&what))?));
        let response = tokio::time::timeout(REQUEST_TIMEOUT, response).await;
        let text = response.map_err(Error::of(&what))?;
        serde_json::from_str(&text.map_err(|error| Error::of_request(&what, error))?).map_err(Error::of(&what))
    }

    pub(crate) async fn get(&self, path: &str, name: &str) -> Result<Value, Error> {
        let request = Request::new(path).get(name, &GetParams::default());
        self.send(format!("read {path}/{name}"), request).await
    }

    pub(crate) async fn list<T: DeserializeOwned>(&self, path: &str, selector: &str) -> Result<List<T>, Error> {
        let request = Request::new(path).list(&ListParams::default().labels(selector));
        self.send(format!("list {path}"), request).await
    }

    pub(crate) async fn create(&self, path: &str, object: &Value) -> Result<Value, Error> {
        let request = Request::new(path).create(&PostParams::default(), object.to_string().into_bytes());
        self.send(format!("create in {path}"), request).await
    }

    /// Creates or replaces an object of the run, by server-side apply.
    pub(crate) async fn apply(&self, path: &str, object: &Value) -> Result<Value, Error> {
        let (name, params) = (name_of(object), PatchParams::apply("firedrill").force());
        let request = Request::new(path).patch(name, &params, &Patch::Apply(object));
        self.send(format!("apply {path}/{name}"), request).await
    }

    /// Applies a strategic merge patch.
    pub(crate) async fn patch(&self, path: &str, name: &str, patch: &Value) -> Result<Value, Error> {
        let request = Request::new(path).patch(name, &PatchParams::default(), &Patch::Strategic(patch));
        self.send(format!("change {path}/{name}"), request).await
    }

    /// Deletes an object and what it owns, unless another one has taken its name. It is no error if it is already gone.
    pub(crate) async fn delete(&self, path: &str, name: &str, uid: &str) -> Result<(), Error> {
        let params = DeleteParams::background().preconditions(Preconditions {
            uid: Some(uid.to_owned()),
            resource_version: None,
        });
        let request = Request::new(path).delete(name, &params);
        match self.send::<Value>(format!("delete {path}/{name}"), request).await {
            Err(error) if !matches!(error.status, Some(404 | 409)) => Err(error),
            _ => Ok(()),
        }
    }

    /// Requests one eviction. The status is 429 while a disruption budget forbids it.
    pub(crate) async fn evict(&self, namespace: &str, name: &str, uid: &str) -> Result<(), Error> {
        let eviction = json!({
            "apiVersion": "policy/v1",
            "kind": "Eviction",
            "metadata": { "name": name },
            "deleteOptions": { "preconditions": { "uid": uid } },
        });
        let (params, body) = (PostParams::default(), eviction.to_string().into_bytes());
        let request = Request::new(path(namespace, "pods")).create_subresource("eviction", name, &params, body);
        self.send::<Value>(format!("evict pod {name}"), request).await.map(drop)
    }

    /// Follows the changes after `version`, which comes from a list. Streaming lists need a newer etcd than some
    /// clusters have.
    pub(crate) async fn watch<T: Clone + DeserializeOwned>(
        &self,
        path: &str,
        selector: &str,
        version: &str,
    ) -> Result<impl Stream<Item = Result<WatchEvent<T>, Error>>, Error> {
        let request = Request::new(path).watch(&WatchParams::default().labels(selector), version);
        let events = self.0.request_events(request.map_err(Error::of("watch"))?).await;
        let failed = |error| Error::of_request("watch pods", error);
        Ok(events.map_err(failed)?.map(move |event| event.map_err(failed)))
    }

    /// Follows a container's output.
    pub(crate) async fn logs(&self, path: &str, pod: &str, params: &LogParams) -> Result<impl AsyncBufRead, Error> {
        let request = Request::new(path).logs(pod, params).map_err(Error::of("read a log"))?;
        let stream = self.0.request_stream(request).await;
        stream.map_err(|error| Error::of_request("read a log", error))
    }

    /// Returns whether this client may use `verb` on `resource`, written as in `statefulsets.apps` or `pods/log`.
    pub(crate) async fn may(&self, verb: &str, resource: &str, namespace: &str) -> Result<bool, Error> {
        let (resource, subresource) = resource.split_once('/').unwrap_or((resource, ""));
        let (resource, group) = resource.split_once('.').unwrap_or((resource, ""));
        let review = json!({ "spec": { "resourceAttributes": {
            "verb": verb, "group": group, "resource": resource, "subresource": subresource, "namespace": namespace,
        }}});
        let reviews = "/apis/authorization.k8s.io/v1/selfsubjectaccessreviews";
        Ok(self.create(reviews, &review).await?["status"]["allowed"] == true)
    }
}
