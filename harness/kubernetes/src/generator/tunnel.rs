//! Runs a driver in a generator pod, and carries the controller's connection to it.
//!
//! The controller keeps the schedule and the clock, and its pings add the tunnel's delay to the error bounds. Between the
//! connection's bytes it repeats the nodes' addresses. When those stop, the generator ends the driver.

use std::{path::PathBuf, time::Duration};

use firedrill_backend::{BoxError, RemoteDriver};
use firedrill_core::base::{RngStreams, RunClock};
use firedrill_system::driver::{
    START_TIMEOUT,
    process::{DriverProcess, output_tail},
};
use tokio::{
    io::{AsyncRead, AsyncReadExt as _, AsyncWriteExt as _},
    net::TcpStream,
    sync::mpsc,
    time::timeout,
};
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Status, Streaming, codegen::BoxStream};

use super::{Addresses, POLL_INTERVAL, POLL_TIMEOUT, Relays};
use crate::{
    api::Error,
    pod::Pod,
    rpc::{Payload, Peer},
};

const FRAME_BYTES: usize = 64 << 10;
/// Frames that may wait to be sent.
const QUEUE_MAX: usize = 64;
/// Time for a process to be seen as ended after its connection has.
const EXIT_DELAY: Duration = Duration::from_millis(100);

/// Sends what `from` reads until it ends.
async fn forward<T>(mut from: impl AsyncRead + Unpin, to: &mpsc::Sender<T>, wrap: fn(Payload) -> T) {
    let mut buffer = vec![0; FRAME_BYTES];
    while let Ok(length @ 1..) = from.read(&mut buffer).await {
        let frame = Payload {
            data: buffer[..length].to_vec(),
            ..Payload::default()
        };
        if to.send(wrap(frame)).await.is_err() {
            return;
        }
    }
}

/// The generator's side. The first frame has the command and the nodes, and the first answer the driver's addresses for them.
pub(super) async fn serve(mut frames: Streaming<Payload>) -> Result<BoxStream<Payload>, BoxError> {
    let first = timeout(POLL_TIMEOUT, frames.message())
        .await??
        .ok_or("there is no command")?;
    let (command, nodes): (Vec<String>, Addresses) = first.parse()?;
    let (clock, log) = (RunClock::start(), tempfile::NamedTempFile::new()?);
    let relays = Relays::open(&nodes, clock, RngStreams::new(0)).await?;
    let (process, address) = DriverProcess::spawn(&command, log.path(), None)?;
    let Ok(Ok(address)) = timeout(START_TIMEOUT, address).await else {
        return Err(format!("it did not print its address{}", output_tail(log.path())).into());
    };
    let mut stream = TcpStream::connect(address).await?;
    stream.set_nodelay(true)?;
    let (answers, queue) = mpsc::channel(QUEUE_MAX);
    answers.send(Ok(Payload::of(&relays.addresses))).await?;
    tokio::spawn(async move {
        let (reader, mut writer) = stream.split();
        let receive = async {
            while let Some(frame) = timeout(POLL_TIMEOUT, frames.message()).await?? {
                match frame.data.is_empty() {
                    true => relays.follow(&frame.parse()?)?,
                    false => timeout(POLL_TIMEOUT, writer.write_all(&frame.data)).await??,
                }
            }
            Ok::<_, BoxError>(())
        };
        let error = tokio::select! {
            biased;
            received = receive => received.err().map(|error| format!("lost its tunnel: {error}")),
            () = forward(reader, &answers, Ok) => None,
        };
        clock.sleep(EXIT_DELAY).await;
        let why = process
            .exit_status()
            .or(error)
            .unwrap_or("closed its connection".to_owned());
        // The controller may be gone.
        let _ = answers.try_send(Err(Status::aborted(format!(
            "the driver {why}{}",
            output_tail(log.path())
        ))));
    });
    Ok(Box::pin(ReceiverStream::new(queue)))
}

/// The controller's side. Returns the driver, and the task that carries its connection.
pub(crate) async fn open<N: Fn() -> Addresses + Send + Sync>(
    pod: &Pod,
    command: &[String],
    nodes: N,
    log: PathBuf,
    clock: RunClock,
) -> Result<(RemoteDriver, impl Future<Output = ()> + Send + use<N>), Error> {
    let peer = Peer::new(pod.ip().ok_or_else(|| Error::new(pod.trouble()))?)?;
    let (frames, queue) = mpsc::channel(QUEUE_MAX);
    let start = async {
        // The queue is empty and open.
        let _ = frames.try_send(Payload::of(&(command, nodes())));
        let mut answers = peer.tunnel(queue.into()).await?;
        let first = answers.message().await?.ok_or_else(|| Status::aborted("no answer"))?;
        Ok((first.parse()?, answers))
    };
    let started = timeout(START_TIMEOUT + POLL_TIMEOUT, Box::pin(start)).await;
    let (addresses, mut answers) = started.unwrap_or(Err(Status::aborted("no answer"))).map_err(|status| {
        Error::new(format!(
            "the driver did not start in generator {}: {}",
            pod.name(),
            status.message()
        ))
    })?;
    let (stream, own) = tokio::io::duplex(FRAME_BYTES);
    let driver = RemoteDriver {
        host: pod.name().to_owned(),
        stream,
        addresses,
        log: log.clone(),
    };
    let carry = async move {
        let (mut reader, mut writer) = tokio::io::split(own);
        let receive = async {
            while let Some(frame) = answers.message().await? {
                writer.write_all(&frame.data).await?;
            }
            Ok::<_, Status>(())
        };
        let renew = async {
            while frames.send(Payload::of(&nodes())).await.is_ok() {
                clock.sleep(POLL_INTERVAL).await;
            }
        };
        tokio::select! {
            biased;
            received = receive => if let Err(status) = received {
                // The driver fails with or without this explanation.
                let _ = std::fs::write(&log, firedrill_core::base::log_text::redact(status.message()));
            },
            () = renew => {}
            () = forward(&mut reader, &frames, |frame| frame) => {}
        }
    };
    Ok((driver, carry))
}
