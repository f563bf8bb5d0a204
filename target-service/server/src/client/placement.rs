//! Admin RPCs for shard placement.

use firedrill_proto::chat::v1::{
    AbortOperationRequest, AbortOperationResponse, StartOperationRequest, StartOperationResponse,
};

use super::{calls::Client, error::CallError};

impl Client {
    /// Asks `node`, which should lead the placement group, to start an operation. A refusal names the leader
    /// if the node knows it.
    ///
    /// # Errors
    /// Fails if the attempt fails.
    pub async fn start_operation(
        &self,
        node: u64,
        request: StartOperationRequest,
    ) -> Result<StartOperationResponse, CallError> {
        self.call_node(node, "/chat.v1.Admin/StartOperation", request).await
    }

    /// Asks `node`, which should lead the placement group, to abort an operation.
    ///
    /// # Errors
    /// Fails if the attempt fails.
    pub async fn abort_operation(&self, node: u64, operation: u64) -> Result<AbortOperationResponse, CallError> {
        let request = AbortOperationRequest { operation };
        self.call_node(node, "/chat.v1.Admin/AbortOperation", request).await
    }
}
