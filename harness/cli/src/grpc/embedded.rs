//! Serves a controller to its own process over an in-memory connection, without opening a port.

use firedrill::controller::Controller;
use tokio::{io::DuplexStream, sync::mpsc};
use tokio_stream::{StreamExt as _, wrappers::ReceiverStream};
use tonic::transport::{Endpoint, Uri};

use super::{
    remote::{Client, client},
    server::{Access, ServeError, router},
};

/// Buffer size of the in-memory connection, per direction.
const PIPE_BYTES: usize = 1 << 20;

/// Serves `controller` in this process. Returns a client.
///
/// # Errors
/// Fails if the gRPC server or channel cannot be set up.
pub(crate) async fn embed(controller: Controller) -> Result<Client, ServeError> {
    let (dial, accept) = mpsc::channel::<DuplexStream>(4);
    let incoming = ReceiverStream::new(accept).map(Ok::<_, std::io::Error>);
    tokio::spawn(
        router(controller, Access::default())
            .await?
            .serve_with_incoming(incoming),
    );
    // The address is never resolved: the connector returns one end of an in-memory pipe.
    let channel = Endpoint::from_static("http://embedded.invalid")
        .connect_with_connector(tower::service_fn(move |_: Uri| {
            let dial = dial.clone();
            async move {
                let (client_end, server_end) = tokio::io::duplex(PIPE_BYTES);
                let stopped_error =
                    |_| std::io::Error::new(std::io::ErrorKind::ConnectionRefused, "the controller has stopped");
                dial.send(server_end).await.map_err(stopped_error)?;
                Ok::<_, std::io::Error>(hyper_util::rt::TokioIo::new(client_end))
            }
        }))
        .await?;
    Ok(client(channel, None))
}
