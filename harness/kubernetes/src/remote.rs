//! Reaches the controller from the user's machine, with the user's kubeconfig.
//!
//! Only control traffic takes the port-forward. Load must not: it would bypass every network fault.

use std::{io, path::PathBuf};

use firedrill::plan::Plan;
use hyper_util::rt::TokioIo;
use k8s_openapi::{ByteString, api::core::v1};
use kube::config::{KubeConfigOptions, Kubeconfig};
use tonic::transport::{Channel, Endpoint};

use crate::{
    api::{self, Api, Error},
    preflight,
};

/// The loopback port of the controller's pod.
pub(crate) const CONTROLLER_PORT: u16 = 7414;

/// Selects a cluster, like the options of `kubectl` with the same names.
#[derive(Clone, Debug, Default)]
pub struct ClusterOptions {
    /// Defaults to `KUBECONFIG`, then `~/.kube/config`, then the pod's service account.
    pub kubeconfig: Option<PathBuf>,
    /// Defaults to the current context.
    pub context: Option<String>,
    /// Defaults to the context's namespace.
    pub namespace: Option<String>,
}

/// A Kubernetes cluster, with the user's credentials.
pub struct Cluster {
    pub(crate) api: Api,
    /// The namespace of `pods` that name none.
    pub namespace: String,
}

impl Cluster {
    /// Reads the configuration, without contacting the cluster.
    ///
    /// # Errors
    /// Fails if there is no usable kubeconfig or context.
    pub async fn load(options: ClusterOptions) -> Result<Self, Error> {
        let failed = "load the kubeconfig; set KUBECONFIG, --kubeconfig or --context";
        let config = if options.kubeconfig.is_none() && options.context.is_none() {
            kube::Config::infer().await.map_err(Error::of(failed))?
        } else {
            let file = options.kubeconfig.map_or_else(Kubeconfig::read, Kubeconfig::read_from);
            let selection = KubeConfigOptions {
                context: options.context,
                ..KubeConfigOptions::default()
            };
            let config = kube::Config::from_custom_kubeconfig(file.map_err(Error::of(failed))?, &selection).await;
            config.map_err(Error::of(failed))?
        };
        Ok(Self {
            namespace: options.namespace.unwrap_or_else(|| config.default_namespace.clone()),
            api: Api::new(config)?,
        })
    }

    /// Describes the pods and hosts that a run of `plan` could hit, one per line.
    ///
    /// # Errors
    /// Fails if the backend does not support the plan, or its pods are missing or have not opted in.
    pub async fn targets(&self, mut plan: Plan) -> Result<Vec<String>, Error> {
        firedrill::plan::default_namespace(&mut plan, &self.namespace);
        preflight::describe_targets(&self.api, &plan).await
    }

    /// Connects to the controller that the Helm chart installed in `namespace`. Also returns its bearer token.
    ///
    /// # Errors
    /// Fails if none is ready, or the user may not read its Secret or forward its port.
    pub async fn connect(&self, namespace: &str) -> Result<(Channel, String), Error> {
        let pods = self.api.component(namespace, "controller").await?;
        let Some(pod) = pods.iter().find(|pod| pod.is_ready()) else {
            let why = pods.first().map_or(
                "install the Helm chart, or set --controller-namespace".to_owned(),
                |it| it.trouble(),
            );
            return Err(Error::new(format!(
                "no controller is ready in namespace {namespace}: {why}"
            )));
        };
        let secret = self
            .api
            .get(&api::path(namespace, "secrets"), "firedrill-controller")
            .await?;
        let token = serde_json::from_value::<ByteString>(secret["data"]["token"].clone());
        let token = token.map_err(Error::of("read the controller's token"))?;
        let channel = self.forward(namespace, pod.name()).await?;
        Ok((channel, String::from_utf8_lossy(&token.0).trim().to_owned()))
    }

    /// Connects to the controller in `pod` through a port-forward.
    pub(crate) async fn forward(&self, namespace: &str, pod: &str) -> Result<Channel, Error> {
        let (api, name) = (
            kube::Api::<v1::Pod>::namespaced(self.api.0.clone(), namespace),
            pod.to_owned(),
        );
        let connector = tower::service_fn(move |_| {
            let (api, name) = (api.clone(), name.clone());
            async move {
                let mut forward = api
                    .portforward(&name, &[CONTROLLER_PORT])
                    .await
                    .map_err(io::Error::other)?;
                let stream = forward
                    .take_stream(CONTROLLER_PORT)
                    .ok_or(io::ErrorKind::NotConnected)?;
                // The forward ends when its handle is dropped.
                tokio::spawn(forward.join());
                Ok::<_, io::Error>(TokioIo::new(stream))
            }
        });
        let endpoint = Endpoint::from_static("http://controller.invalid");
        let endpoint = endpoint.http2_keep_alive_interval(std::time::Duration::from_secs(5));
        let channel = endpoint.connect_with_connector(connector).await;
        channel.map_err(Error::of(format!("create pods/portforward for {namespace}/{pod}")))
    }
}
