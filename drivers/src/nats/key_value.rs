//! Registers in a key-value bucket. It uses the bucket's stream, because the library's store chooses the kind of read.

use std::{error::Error as _, time::Duration};

use anyhow::Result;
use async_nats::jetstream::{
    self, Context,
    context::{PublishError, PublishErrorKind},
    message::PublishMessage,
    stream::{self, DirectGetErrorKind, RawMessageErrorKind},
};
use firedrill_proto::firedrill::v1::{PerformRequest, PerformResponse, perform_request::Kind};

use super::acknowledgement;
use crate::system::Failure;

pub const STREAM: &str = "KV_firedrill";
const SUBJECTS: &str = "$KV.firedrill";
/// JetStream's error for a conditional write while another to the same key is being replicated.
const CONFLICT_IN_FLIGHT: u64 = 10164;
const CONFLICT_PAUSE: Duration = Duration::from_millis(10);

pub async fn create(jetstream: &Context, num_replicas: usize) -> Result<()> {
    let config = stream::Config {
        name: STREAM.to_owned(),
        subjects: vec![format!("{SUBJECTS}.>")],
        num_replicas,
        max_messages_per_subject: 1,
        discard: stream::DiscardPolicy::New,
        deny_delete: true,
        allow_rollup: true,
        allow_direct: true,
        ..stream::Config::default()
    };
    Ok(jetstream.create_stream(config).await.map(drop)?)
}

/// NATS compares revisions, not values. So a compare-and-set reads first, and starts over after a conflict, which has
/// no effect. The caller's deadline bounds that.
pub async fn perform(
    jetstream: &Context,
    request: &PerformRequest,
    response: &mut PerformResponse,
) -> Result<(), Failure> {
    let subject = format!("{SUBJECTS}.{}", request.log.replace(':', "_"));
    if request.kind() == Kind::Get {
        response.value = get(jetstream, &subject, request.local).await?.map(|it| it.0);
        return Ok(());
    }
    loop {
        let mut message = PublishMessage::build().payload(request.value.to_string().into());
        if request.kind() == Kind::CompareAndSet {
            let Some((_, revision)) = get(jetstream, &subject, false)
                .await?
                .filter(|it| it.0 == request.expected)
            else {
                response.mismatch = true;
                return Ok(());
            };
            message = message.expected_last_subject_sequence(revision);
        }
        match async { jetstream.send_publish(subject.clone(), message).await?.await }.await {
            Err(error) if is_conflict(&error) => tokio::time::sleep(CONFLICT_PAUSE).await,
            answer => return acknowledgement(answer).map(drop),
        }
    }
}

fn is_conflict(error: &PublishError) -> bool {
    let refusal = error.source().and_then(|it| it.downcast_ref::<jetstream::Error>());
    error.kind() == PublishErrorKind::WrongLastSequence
        || refusal.is_some_and(|it| it.error_code().0 == CONFLICT_IN_FLIGHT)
}

/// Returns the value and its revision. Any replica answers a direct get, and otherwise the leader does.
async fn get(jetstream: &Context, subject: &str, is_direct: bool) -> Result<Option<(u64, u64)>, Failure> {
    let failed = || Failure::Failed("the read failed".to_owned());
    let stream = jetstream.get_stream_no_info(STREAM).await.map_err(|_| failed())?;
    let found = match is_direct {
        true => stream
            .direct_get_last_for_subject(subject)
            .await
            .map_err(|it| it.kind() == DirectGetErrorKind::NotFound),
        false => stream
            .get_last_raw_message_by_subject(subject)
            .await
            .map_err(|it| it.kind() == RawMessageErrorKind::NoMessageFound),
    };
    match found {
        Ok(it) => Ok(Some((
            String::from_utf8_lossy(&it.payload).parse().unwrap_or(0),
            it.sequence,
        ))),
        Err(is_absent) => is_absent.then_some(None).ok_or_else(failed),
    }
}
