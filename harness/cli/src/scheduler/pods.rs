//! Runs jobs in the pods of a Kubernetes Job, one at a time in each pod, and downloads their results.

pub(super) use implementation::Pods;

#[cfg(feature = "kubernetes")]
mod implementation {
    use std::path::Path;

    use firedrill_core::base::Exit;
    use firedrill_kubernetes::Runners;

    use super::super::connection::{Connection, JobError, Order, Ran, Stop};
    use crate::{
        error::{Ended, OrExit as _},
        grpc, kubernetes,
        output::note,
    };

    pub(crate) struct Pods {
        runners: Runners,
        token: grpc::Token,
    }

    impl Pods {
        pub(crate) async fn create(cluster: &kubernetes::Options, count: u16, spec: &Path) -> Ended<Self> {
            let action = format!("read the pod spec {}", spec.display());
            let text = std::fs::read_to_string(spec).or_fail_to(&action, Exit::Usage)?;
            let spec = serde_saphyr::from_str(&text).or_fail_to(&action, Exit::Usage)?;
            let secret = grpc::Token::random_text().or_exit(Exit::Internal)?;
            let token = grpc::Token::parse(&secret).or_exit(Exit::Internal)?;
            let cluster = Box::pin(cluster.cluster()).await.or_exit(Exit::Capability)?;
            let runners = Runners::create(cluster, count, spec, &secret)
                .await
                .or_exit(Exit::Capability)?;
            note(&format!("created the Job {} with {count} pods", runners.name));
            Ok(Self { runners, token })
        }

        pub(crate) async fn run(&self, order: &Order, mut stop: Stop) -> Ran {
            let (pod, channel) = tokio::select! {
                biased;
                Ok(()) = stop.changed() => {
                    let mut error = JobError::new(Exit::Inconclusive, &order.job, "no pod became free");
                    error.may_repeat = true;
                    return Err(error);
                }
                free = Box::pin(self.runners.acquire()) => free.map_err(|error| JobError::new(Exit::Capability, &order.job, error))?,
            };
            let connection = Connection::in_pod(grpc::client(channel, Some(self.token.clone())));
            let ran = connection.run(order, stop).await;
            // After an error, the pod may still be busy with that run.
            self.runners.release(&pod, ran.is_err()).await;
            ran
        }

        pub(crate) async fn close(&self) {
            if let Err(error) = self.runners.remove().await {
                note(&format!("{error}; Kubernetes ends the Job by itself within a minute"));
            }
        }
    }
}

#[cfg(not(feature = "kubernetes"))]
mod implementation {
    use firedrill_core::base::Exit;

    use super::super::connection::{Order, Ran, Stop};
    use crate::error::{Ended, fail};

    pub(crate) enum Pods {}

    impl Pods {
        pub(crate) async fn create(_: &crate::kubernetes::Options, _: u16, _: &std::path::Path) -> Ended<Self> {
            fail(
                Exit::Capability,
                "this build has no Kubernetes client for --pods; build it with `--features kubernetes`",
            )
        }

        pub(crate) async fn run(&self, _: &Order, _: Stop) -> Ran {
            match *self {}
        }

        pub(crate) async fn close(&self) {}
    }
}
