//! A placeholder workload for a system that has no clients.

use std::{sync::Arc, time::Duration};

use firedrill_core::base::RunClock;

use crate::{Progress, ReadBackSummary, Workload, WorkloadControl, WorkloadError, WorkloadStats};

/// A workload that sends nothing and has nothing to drain or read back.
#[derive(Clone, Copy, Debug)]
pub struct NoopWorkload(pub RunClock);

#[async_trait::async_trait]
impl Workload for NoopWorkload {
    async fn prepare(&mut self) -> Result<(), WorkloadError> {
        Ok(())
    }

    async fn start(&mut self) -> Result<(), WorkloadError> {
        Ok(())
    }

    fn progress(&self) -> Progress {
        Progress::default()
    }

    fn stats(&self) -> WorkloadStats {
        WorkloadStats::new("", Arc::default(), self.0)
    }

    fn control(&self) -> Arc<WorkloadControl> {
        Arc::default()
    }

    async fn stop_sending(&mut self) {}

    fn pending(&self) -> u64 {
        0
    }

    async fn drain(&mut self, _timeout: Duration) -> bool {
        true
    }

    async fn fence(&mut self) -> Result<(), WorkloadError> {
        Ok(())
    }

    async fn read_back(&mut self) -> ReadBackSummary {
        ReadBackSummary::default()
    }

    async fn shut_down(&mut self) {}
}
