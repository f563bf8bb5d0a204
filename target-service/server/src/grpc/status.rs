//! Converts between a [`Refusal`] and a gRPC status.
//!
//! The format is specified at the top of `messaging.proto`: an `ErrorInfo` in the domain `chat.v1` carries the reason
//! and routing hints, and a `RetryInfo` carries the retry delay. The status code serves clients that ignore the
//! details.

use chat_node::{Reason, Refusal};
use tonic::{Code, Status};
use tonic_types::{ErrorDetail, ErrorInfo, RetryInfo, StatusExt as _};

/// The `ErrorInfo` domain of every refusal.
pub const DOMAIN: &str = "chat.v1";

/// Maximum length of a refusal's message in bytes, since it is sent in a header.
const MESSAGE_BYTES_MAX: usize = 1024;

pub(crate) const fn code(reason: Reason) -> Code {
    match reason {
        Reason::NotLeader | Reason::NoQuorum | Reason::VerificationDown => Code::Unavailable,
        Reason::WrongCode | Reason::NotMember => Code::PermissionDenied,
        Reason::NoSuchSession => Code::Unauthenticated,
        Reason::Resync => Code::OutOfRange,
        Reason::StaleRoute | Reason::SessionEnded | Reason::GroupFull => Code::FailedPrecondition,
        Reason::UnsupportedVersion => Code::FailedPrecondition,
        Reason::BrokenBuild => Code::Internal,
        Reason::Overloaded | Reason::DiskFull => Code::ResourceExhausted,
        Reason::NoSuchUser | Reason::NoSuchDevice | Reason::NoSuchConversation | Reason::NoSuchFile => Code::NotFound,
        Reason::Invalid => Code::InvalidArgument,
        Reason::Expired => Code::DeadlineExceeded,
        Reason::Maybe => Code::Unknown,
    }
}

/// Encodes a refusal as a status.
#[must_use]
pub fn to_status(refusal: &Refusal) -> Status {
    let numbers = [
        ("shard", refusal.shard.map(u64::from)),
        ("leader", refusal.leader),
        ("term", (refusal.term > 0).then_some(refusal.term)),
        ("epoch", (refusal.epoch > 0).then_some(refusal.epoch)),
    ];
    let known = numbers
        .into_iter()
        .filter_map(|(key, value)| Some((key.to_owned(), value?.to_string())));
    let info = ErrorInfo {
        reason: refusal.reason.as_str().to_owned(),
        domain: DOMAIN.to_owned(),
        metadata: known.collect(),
    };
    let mut details = vec![ErrorDetail::ErrorInfo(info)];
    if refusal.retry_after.is_some() {
        details.push(RetryInfo::new(refusal.retry_after).into());
    }
    let message = &refusal.message;
    let longest = message.len().min(MESSAGE_BYTES_MAX);
    let end = (0..=longest)
        .rev()
        .find(|at| message.is_char_boundary(*at))
        .unwrap_or(0);
    Status::with_error_details_vec(code(refusal.reason), &message[..end], details)
}

/// Decodes a refusal, or returns `None` if the status does not contain one.
#[must_use]
pub fn from_status(status: &Status) -> Option<Refusal> {
    let info = status.get_details_error_info()?;
    if info.domain != DOMAIN {
        return None;
    }
    let number = |key: &str| info.metadata.get(key).and_then(|value| value.parse::<u64>().ok());
    Some(Refusal {
        reason: Reason::from_wire(&info.reason)?,
        shard: number("shard").and_then(|shard| shard.try_into().ok()),
        leader: number("leader"),
        term: number("term").unwrap_or(0),
        epoch: number("epoch").unwrap_or(0),
        retry_after: status.get_details_retry_info().and_then(|retry| retry.retry_delay),
        message: status.message().to_owned(),
    })
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use proptest::prelude::*;

    use super::*;

    fn refusals() -> impl Strategy<Value = Refusal> {
        (
            proptest::sample::select(&Reason::ALL[..]),
            any::<Option<u32>>(),
            any::<Option<u64>>(),
            any::<(u64, u64)>(),
            proptest::option::of((0_u64..1_000_000, 0_u32..1_000_000_000)),
            "[^\u{0}]{0,64}",
        )
            .prop_map(|(reason, shard, leader, (term, epoch), retry, message)| Refusal {
                reason,
                shard,
                leader,
                term,
                epoch,
                retry_after: retry.map(|(s, ns)| Duration::new(s, ns)),
                message,
            })
    }

    proptest! {
        #[test]
        fn refusal_round_trips(refusal in refusals()) {
            let status = to_status(&refusal);
            prop_assert_eq!(from_status(&status), Some(refusal.clone()));
            // It must also round-trip through the HTTP headers that tonic uses.
            let headers = status.into_http::<()>().into_parts().0.headers;
            let read = Status::from_header_map(&headers).expect("a status");
            prop_assert_eq!(from_status(&read), Some(refusal));
        }

        #[test]
        fn random_details_are_not_a_refusal(bytes in proptest::collection::vec(any::<u8>(), 0..200)) {
            let status = Status::with_details(Code::Unavailable, "noise", bytes.into());
            prop_assert_eq!(from_status(&status), None);
        }
    }

    #[test]
    fn codes_match_messaging_proto() {
        let proto = include_str!("../../../../proto/chat/v1/messaging.proto");
        for reason in Reason::ALL {
            let name = reason.as_str();
            let status = to_status(&Refusal::new(reason, "x"));
            // The contract spells codes in upper case.
            let code = format!("{:?}", status.code()).to_uppercase();
            let line = proto.lines().take_while(|line| line.starts_with("//")).find(|line| {
                line.split(|c: char| !(c.is_ascii_uppercase() || c == '_'))
                    .any(|token| token == name)
            });
            let line = line.unwrap_or_else(|| panic!("{name} is not documented at the top of messaging.proto"));
            assert!(
                line.replace('_', "").contains(&code),
                "{name}: {code} is not in {line:?}"
            );
        }
    }

    #[test]
    fn ignores_other_domains_and_truncates_long_messages() {
        let foreign = ErrorInfo {
            reason: "NOT_LEADER".to_owned(),
            domain: "elsewhere.v1".to_owned(),
            metadata: std::iter::empty().collect(),
        };
        let status = Status::with_error_details_vec(Code::Unavailable, "", vec![foreign.into()]);
        assert_eq!(from_status(&status), None);
        let long = to_status(&Refusal::new(Reason::Invalid, "ü".repeat(2000)));
        assert_eq!(long.message().len(), MESSAGE_BYTES_MAX);
    }
}
