//! Converts a panic in a future into an error, so that cleanup can still run.

use std::{
    panic::{AssertUnwindSafe, catch_unwind},
    pin::pin,
    task::Poll,
};

use firedrill_core::base::panic_message;

/// Runs `work` and returns its panic message as the error. After a panic, anything it borrowed may be inconsistent.
pub(super) async fn catch_panic<T>(work: impl Future<Output = T>) -> Result<T, String> {
    let mut work = pin!(work);
    std::future::poll_fn(
        |context| match catch_unwind(AssertUnwindSafe(|| work.as_mut().poll(context))) {
            Ok(Poll::Pending) => Poll::Pending,
            Ok(Poll::Ready(done)) => Poll::Ready(Ok(done)),
            Err(panic) => Poll::Ready(Err(panic_message(panic.as_ref()))),
        },
    )
    .await
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn panic_after_await_returns_its_message() {
        let result = catch_panic(async {
            tokio::task::yield_now().await;
            assert_eq!(1 + 1, 3, "sums are {}", "off");
        });
        assert!(result.await.unwrap_err().contains("sums are off"));
        assert_eq!(catch_panic(async { 7 }).await, Ok(7));
    }
}
