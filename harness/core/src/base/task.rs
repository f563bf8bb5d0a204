//! Type erasure for spawned futures.

use std::pin::Pin;

/// Boxes a future before it is spawned. Tokio's task code is compiled once per future type, so tasks with the same
/// output then share one copy. It costs an allocation: do not use it for a task per operation.
pub fn boxed<T>(future: impl Future<Output = T> + Send + 'static) -> Pin<Box<dyn Future<Output = T> + Send>> {
    Box::pin(future)
}
