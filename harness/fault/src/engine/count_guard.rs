//! RAII guard that counts a task in progress.

use tokio::sync::watch;

/// Increments a counter and decrements it on drop, including on panic, so that waiting for zero cannot hang.
pub(crate) struct CountGuard(watch::Sender<u32>);

impl CountGuard {
    pub(crate) fn increment(count: &watch::Sender<u32>) -> Self {
        count.send_modify(|count| *count += 1);
        Self(count.clone())
    }
}

impl Drop for CountGuard {
    fn drop(&mut self) {
        self.0.send_modify(|count| *count -= 1);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn panic_decrements_count() {
        let count = watch::Sender::new(0);
        let guard = CountGuard::increment(&count);
        assert_eq!(*count.borrow(), 1);
        let task = tokio::spawn(async move {
            let _guard = guard;
            panic!("on purpose")
        });
        assert!(task.await.is_err());
        assert_eq!(*count.borrow(), 0);
    }
}
