//! The events that wait to be written to Listen or Consume.

use futures_util::{StreamExt, future::ready};
use tokio::sync::{mpsc, oneshot};
use tokio_stream::wrappers::ReceiverStream;
use tonic::codegen::BoxStream;

pub enum Queued<T> {
    Event(T),
    /// Dropped when the stream reaches it.
    Marker(#[expect(dead_code, reason = "held for its drop")] oneshot::Sender<()>),
}

pub fn stream<T: Send + 'static>(queue: mpsc::Receiver<Queued<T>>) -> BoxStream<T> {
    let events = ReceiverStream::new(queue).filter_map(|queued| match queued {
        Queued::Event(event) => ready(Some(Ok(event))),
        Queued::Marker(_) => ready(None),
    });
    events.boxed()
}

/// Waits until the stream has taken the earlier events. A ping does, so that firedrill blames a backlog on the driver.
pub async fn flush<T>(queue: &mpsc::Sender<Queued<T>>) {
    let (marker, reached) = oneshot::channel();
    queue.send(Queued::Marker(marker)).await.ok();
    reached.await.ok();
}
