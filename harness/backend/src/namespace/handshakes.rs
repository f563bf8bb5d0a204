//! Watches the bridge for the answers to TCP handshakes between nodes. The kernel filters out all other frames.

use std::{io::Read as _, sync::Arc, time::Duration};

use firedrill_core::base::RunClock;
use socket2::{SockFilter, Socket};
use tokio::io::unix::AsyncFd;

use super::frame::{BYTES_MAX, Destination, Frame, Origin};
use crate::connection_log::ConnectionLog;

/// The pause after each read, in which more frames gather.
const READ_INTERVAL: Duration = Duration::from_millis(10);
/// Maximum frames that are read at a time.
const BATCH: usize = 1024;

/// Returns a classic BPF program that accepts the TCP segments with SYN or RST between two of the first `nodes` hosts.
pub(super) fn filter(nodes: u32) -> [SockFilter; 19] {
    const LOAD_BYTE: u16 = 0x30;
    const LOAD_TWO_BYTES: u16 = 0x28;
    const LOAD_IP_HEADER_LENGTH: u16 = 0xb1;
    const LOAD_BYTE_AFTER_IP_HEADER: u16 = 0x50;
    const JUMP: u16 = 0x05;
    const IF_EQUAL: u16 = 0x15;
    const IF_AT_LEAST: u16 = 0x35;
    const IF_ANY_BIT: u16 = 0x45;
    const RETURN: u16 = 0x06;
    // The two numbers in the middle say how many instructions are skipped if the condition holds, and if not.
    let step = SockFilter::new;
    [
        // A MAC address ends with the index of its host.
        step(LOAD_BYTE, 0, 0, 5),
        step(IF_AT_LEAST, 16, 0, nodes),
        step(LOAD_BYTE, 0, 0, 11),
        step(IF_AT_LEAST, 14, 0, nodes),
        // The flags of TCP in IPv4.
        step(LOAD_TWO_BYTES, 0, 0, 12),
        step(IF_EQUAL, 0, 5, 0x0800),
        step(LOAD_BYTE, 0, 0, 23),
        step(IF_EQUAL, 0, 10, 6),
        step(LOAD_IP_HEADER_LENGTH, 0, 0, 14),
        step(LOAD_BYTE_AFTER_IP_HEADER, 0, 0, 27),
        step(JUMP, 0, 0, 5),
        // The same in IPv6.
        step(LOAD_TWO_BYTES, 0, 0, 12),
        step(IF_EQUAL, 0, 5, 0x86dd),
        step(LOAD_BYTE, 0, 0, 20),
        step(IF_EQUAL, 0, 3, 6),
        step(LOAD_BYTE, 0, 0, 67),
        step(IF_ANY_BIT, 0, 1, 0x06),
        step(RETURN, 0, 0, 256),
        step(RETURN, 0, 0, 0),
    ]
}

/// Adds each handshake that `socket` receives to `log`. `nodes` are in the order of their addresses.
pub(super) async fn watch(socket: AsyncFd<Socket>, nodes: Vec<String>, log: Arc<ConnectionLog>, clock: RunClock) {
    let mut buffer = vec![0; BYTES_MAX];
    while let Ok(mut ready) = socket.readable().await {
        for _ in 0..BATCH {
            let Ok(Ok(length)) = ready.try_io(|socket| socket.get_ref().read(&mut buffer)) else {
                break;
            };
            let frame = Frame::parse(&buffer[..length]).filter(|it| it.origin() == Origin::Target);
            let Some((frame, tcp)) = frame.as_ref().and_then(|it| Some((it, it.tcp()?))) else {
                continue;
            };
            // Only the reset that answers a SYN has the sequence number 0 (RFC 9293, 3.10.7.1).
            let is_refusal = tcp.rst() && tcp.sequence_number() == 0;
            if let Destination::Host(client) = frame.to
                && let (Some(client), Some(server)) =
                    (nodes.get(usize::from(client)), nodes.get(usize::from(frame.from)))
                && tcp.ack()
                && (tcp.syn() || is_refusal)
            {
                let now = clock.now();
                log.add(client, server, is_refusal, (now.minus(2 * READ_INTERVAL), now));
            }
        }
        clock.sleep(READ_INTERVAL).await;
    }
}
