//! A device's event stream, and the reasons why it can end.

use std::{fmt, time::Duration};

use chat_node::router::{Router, Target};
use firedrill_proto::chat::v1::{SubscribeEvent, subscribe_event::Event};
use prost::bytes::Bytes;
use tonic::Streaming;

use super::{calls::decode, error::CallError};

/// Why a stream ended. No events are lost: the device resumes from its cursor.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum StreamEnd {
    /// The service ended the stream with an error.
    Refused(CallError),
    /// The connection broke.
    Lost(String),
    /// No event or heartbeat arrived for this long.
    Silent(Duration),
    /// The service closed the stream without an error.
    Closed,
}

impl fmt::Display for StreamEnd {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Refused(why) => why.fmt(f),
            Self::Lost(why) => write!(f, "connection lost: {why}"),
            Self::Silent(waited) => write!(f, "silent for {} ms", waited.as_millis()),
            Self::Closed => f.write_str("closed by the service"),
        }
    }
}

/// A device's stream from one node. Dropping it unsubscribes.
#[derive(Debug)]
pub struct Subscription {
    pub(crate) events: Streaming<Bytes>,
    pub(crate) target: Target,
    pub(crate) router: Router,
    pub(crate) silence_max: Duration,
}

impl Subscription {
    /// Returns the node and shard that serve the stream.
    #[must_use]
    pub const fn target(&self) -> Target {
        self.target
    }

    /// Waits for the next event. After an error, the stream is finished.
    ///
    /// # Errors
    /// Returns why the stream ended, at the latest after the client's idle timeout.
    pub async fn next(&mut self) -> Result<Event, StreamEnd> {
        // Events of unknown kinds are skipped. The timeout applies to each read, so they keep the stream alive.
        loop {
            let Ok(next) = tokio::time::timeout(self.silence_max, self.events.message()).await else {
                return Err(StreamEnd::Silent(self.silence_max));
            };
            match next {
                Ok(Some(bytes)) => match decode(bytes) {
                    Ok(SubscribeEvent { event: Some(event) }) => return Ok(event),
                    Ok(_) => {}
                    Err(error) => return Err(StreamEnd::Lost(error.to_string())),
                },
                Ok(None) => return Err(StreamEnd::Closed),
                Err(status) => {
                    let error = CallError::from_status(&status);
                    self.router.failed(self.target, error.refusal());
                    return Err(match error {
                        CallError::Refused(_) => StreamEnd::Refused(error),
                        CallError::NotSent(why) | CallError::Unknown { message: why, .. } => StreamEnd::Lost(why),
                    });
                }
            }
        }
    }
}
