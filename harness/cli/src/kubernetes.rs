//! The command line's part of `--backend kubernetes`, and the programs of the Helm chart's pods.

use std::path::PathBuf;

use firedrill::plan::Plan;
use firedrill_backend::{BoxError, NodeKind, node_kind};

use crate::grpc;

/// Returns whether the nodes of `backend` are pods, so that the cluster's controller runs the scenario.
pub(crate) fn runs_pods(backend: &str) -> bool {
    node_kind(backend) == Some(NodeKind::Pods)
}

/// Selects the cluster of `--backend kubernetes`.
#[derive(Debug, Default, clap::Args)]
#[command(next_help_heading = "Kubernetes")]
#[group(id = "cluster")]
pub(crate) struct Options {
    /// The kubeconfig file; defaults to KUBECONFIG or ~/.kube/config
    #[arg(long, value_name = "FILE")]
    kubeconfig: Option<PathBuf>,
    /// The kubeconfig's context; defaults to the current one
    #[arg(long, value_name = "NAME")]
    context: Option<String>,
    /// Namespace of the `pods` to attach to, unless the scenario names one, or of --pods; defaults to that of the context
    #[arg(long, short, value_name = "NAME")]
    namespace: Option<String>,
    /// Namespace of firedrill's Helm release
    #[arg(long, value_name = "NAME", default_value = "firedrill")]
    controller_namespace: String,
}

#[cfg(feature = "kubernetes")]
impl Options {
    pub(crate) async fn cluster(&self) -> Result<firedrill_kubernetes::Cluster, BoxError> {
        let options = firedrill_kubernetes::ClusterOptions {
            kubeconfig: self.kubeconfig.clone(),
            context: self.context.clone(),
            namespace: self.namespace.clone(),
        };
        Ok(firedrill_kubernetes::Cluster::load(options).await?)
    }

    /// Connects to the controller in the cluster. Also returns the default namespace.
    pub(crate) async fn connect(&self) -> Result<(grpc::Client, String), BoxError> {
        let cluster = self.cluster().await?;
        let (channel, token) = cluster.connect(&self.controller_namespace).await?;
        Ok((
            grpc::client(channel, Some(grpc::Token::parse(&token)?)),
            cluster.namespace,
        ))
    }

    /// Describes what a run of `plan` could hit.
    pub(crate) async fn targets(&self, plan: Plan) -> Result<Vec<String>, BoxError> {
        Ok(self.cluster().await?.targets(plan).await?)
    }
}

/// The planner refuses the backend before these are called.
#[cfg(not(feature = "kubernetes"))]
impl Options {
    pub(crate) async fn connect(&self) -> Result<(grpc::Client, String), BoxError> {
        Err("this build has no Kubernetes backend".into())
    }

    pub(crate) async fn targets(&self, _: Plan) -> Result<Vec<String>, BoxError> {
        Err("this build has no Kubernetes backend".into())
    }
}

/// What the Helm chart's pods run.
#[cfg(feature = "kubernetes")]
#[derive(Debug, clap::Subcommand)]
pub(crate) enum Command {
    /// Apply faults to the pods of this Kubernetes node
    Agent {
        /// Where the host's /sys/fs/cgroup is mounted
        cgroups: PathBuf,
        /// A directory of the host, for undo journals
        state: PathBuf,
    },
    /// Send a share of the load
    Generator,
    /// Copy a node's new and changed files to its volume
    CopyFiles { from: PathBuf, to: PathBuf },
}

#[cfg(feature = "kubernetes")]
pub(crate) fn main(command: Command) -> firedrill_core::base::Exit {
    use firedrill_core::base::Exit;
    let run = async {
        match command {
            Command::Agent { cgroups, state } => firedrill_kubernetes::serve_agent(&cgroups, &state).await?,
            Command::Generator => firedrill_kubernetes::serve_generator().await?,
            Command::CopyFiles { from, to } => firedrill_kubernetes::copy_files(&from, &to)?,
        }
        Ok::<_, BoxError>(Exit::Pass)
    };
    crate::runtime::block_on(async { run.await.inspect_err(crate::output::note).unwrap_or(Exit::Internal) })
}
