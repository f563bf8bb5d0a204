//! Helpers for spawned tasks.

use std::{any::Any, pin::Pin};

/// Boxes a future before it is spawned. Tokio's task code is compiled once per future type, so tasks with the same
/// output then share one copy. It costs an allocation: do not use it for a task per operation.
pub fn boxed<T>(future: impl Future<Output = T> + Send + 'static) -> Pin<Box<dyn Future<Output = T> + Send>> {
    Box::pin(future)
}

/// Returns the message of a caught panic.
#[must_use]
pub fn panic_message(panic: &(dyn Any + Send)) -> String {
    let text = panic.downcast_ref::<&str>().map(|text| (*text).to_owned());
    text.or_else(|| panic.downcast_ref::<String>().cloned())
        .unwrap_or_else(|| "no panic message".to_owned())
}
