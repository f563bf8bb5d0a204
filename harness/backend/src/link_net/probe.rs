//! A persistent probe connection that checks whether bytes pass through a link.
//!
//! It uses the same listener, pumps and rules as real traffic, but ends at a socket held by the backend. Both
//! directions can therefore be observed from both ends without involving the node.

use std::{
    io,
    net::{IpAddr, SocketAddr},
    time::Duration,
};

use firedrill_core::base::RunClock;
use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _},
    net::{
        TcpListener, TcpSocket, TcpStream,
        tcp::{OwnedReadHalf, OwnedWriteHalf},
    },
};

use crate::{HalfProbe, PROBE_BYTES_MAX, ProbeResult};

/// Timeout for opening the connection on a link that is not cut.
const OPEN_TIMEOUT: Duration = Duration::from_secs(2);

/// Size of a frame word. A frame repeats the round number until it has the requested length.
const WORD: usize = 8;

/// A probe connection that has not been opened yet: its client socket and the listener for its far end.
pub(super) struct PendingProbe {
    socket: TcpSocket,
    far: TcpListener,
}

impl PendingProbe {
    /// Binds both sockets on `on`, the link's listen address. Register [`PendingProbe::source`] with the link before
    /// dialling.
    pub(super) async fn new(on: IpAddr) -> io::Result<Self> {
        let any = SocketAddr::from((on, 0));
        let socket = TcpSocket::new_v4()?;
        socket.bind(any)?;
        Ok(Self {
            socket,
            far: TcpListener::bind(any).await?,
        })
    }

    /// Returns the source address of the connection.
    pub(super) fn source(&self) -> io::Result<SocketAddr> {
        self.socket.local_addr()
    }

    /// Returns the address that the link must use as its upstream.
    pub(super) fn far_end(&self) -> io::Result<SocketAddr> {
        self.far.local_addr()
    }

    /// Connects through the link. Returns both ends, or `None` if the link rejects the connection or it times out.
    pub(super) async fn try_connect(
        self,
        link: SocketAddr,
        clock: RunClock,
    ) -> io::Result<Option<(TcpStream, TcpStream)>> {
        let near = match self.socket.connect(link).await {
            // The reset arrived before `connect` returned.
            Err(error) if error.kind() == io::ErrorKind::ConnectionReset => return Ok(None),
            dialled => dialled?,
        };
        tokio::select! {
            biased;
            far = self.far.accept() => far.map(|(far, _)| Some((near, far))),
            // Nothing is ever sent to this socket, so readable means closed.
            _ = near.readable() => Ok(None),
            () = clock.sleep(OPEN_TIMEOUT) => Ok(None),
        }
    }

    /// Opens the probe. Returns `None` if the link holds back new connections.
    pub(super) async fn dial(self, link: SocketAddr, clock: RunClock) -> io::Result<Option<Probe>> {
        let open = async {
            let near = self.socket.connect(link).await?;
            let (far, _) = self.far.accept().await?;
            near.set_nodelay(true)?;
            far.set_nodelay(true)?;
            Ok(Probe {
                ends: [near, far].map(split),
                round: 0,
                complete: true,
            })
        };
        tokio::select! {
            biased;
            opened = open => opened.map(Some),
            () = clock.sleep(OPEN_TIMEOUT) => Ok(None),
        }
    }
}

/// An open probe connection.
pub(super) struct Probe {
    /// The dialling end and the dialled end.
    ends: [(FrameReader, OwnedWriteHalf); 2],
    round: u64,
    /// Whether the last frames were written completely. If not, the connection cannot be reused.
    complete: bool,
}

/// The receiving side of one end.
struct FrameReader {
    stream: OwnedReadHalf,
    partial: Vec<u8>,
    /// Words of the current frame received so far.
    received: usize,
}

impl Probe {
    /// Returns whether another round can follow.
    pub(super) const fn is_reusable(&self) -> bool {
        self.complete
    }

    /// Sends a frame of `bytes` bytes in each direction and waits until both arrive or `deadline` resolves.
    pub(super) async fn round(
        &mut self,
        clock: RunClock,
        bytes: usize,
        deadline: impl Future<Output = ()>,
    ) -> io::Result<ProbeResult> {
        self.round += 1;
        let round = self.round;
        let words = bytes.clamp(WORD, PROBE_BYTES_MAX).div_ceil(WORD);
        let frame = round.to_be_bytes().repeat(words);
        let [(near, near_out), (far, far_out)] = &mut self.ends;
        (near.received, far.received) = (0, 0);
        let sent = clock.now();
        let writing = async { tokio::try_join!(near_out.write_all(&frame), far_out.write_all(&frame)) };
        let mut arrived = [None; 2];
        tokio::pin!(deadline, writing);
        self.complete = false;
        while !self.complete || arrived.iter().any(Option::is_none) {
            let [forward, backward] = arrived;
            tokio::select! {
                biased;
                written = &mut writing, if !self.complete => {
                    written?;
                    self.complete = true;
                }
                received = far.read_frame(round, words), if forward.is_none() => {
                    received?;
                    arrived[0] = Some(clock.now());
                }
                received = near.read_frame(round, words), if backward.is_none() => {
                    received?;
                    arrived[1] = Some(clock.now());
                }
                () = &mut deadline => break,
            }
        }
        let [forward, backward] = arrived.map(|arrived| HalfProbe { sent, arrived });
        Ok(ProbeResult {
            forward,
            backward,
            tried: true,
        })
    }
}

fn split(stream: TcpStream) -> (FrameReader, OwnedWriteHalf) {
    let (stream, out) = stream.into_split();
    (
        FrameReader {
            stream,
            partial: Vec::new(),
            received: 0,
        },
        out,
    )
}

impl FrameReader {
    /// Waits for all words of the frame of `round`. Skips words of earlier rounds that a cut held back. Cancel-safe.
    async fn read_frame(&mut self, round: u64, words: usize) -> io::Result<()> {
        loop {
            let (complete, _) = self.partial.as_chunks::<WORD>();
            self.received += complete.iter().filter(|word| **word == round.to_be_bytes()).count();
            self.partial.drain(..complete.len() * WORD);
            if self.received >= words {
                return Ok(());
            }
            if self.stream.read_buf(&mut self.partial).await? == 0 {
                return Err(io::ErrorKind::UnexpectedEof.into());
            }
        }
    }
}
