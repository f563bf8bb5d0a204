//! Fuzz target that feeds arbitrary bytes to request validation and to the state machine.

use std::fmt::Debug;

use firedrill_proto::chat::v1::{
    AcknowledgeRequest, Command, FenceRequest, GroupCommand, HistoryRequest, ImportContactsRequest, OpenSessionRequest,
    SendCommand, SignUpRequest,
};
use prost::Message;
use redb::{Database, backends::InMemoryBackend};

use super::{Committed, Machine, validate};

/// Maximum number of messages in one input.
const MESSAGES_MAX: usize = 32;
/// The number of shards. The fuzzed machine is shard 0.
const SHARDS: u32 = 2;

/// Splits `bytes` into messages with one-byte length prefixes and treats each as a client request and as a log command.
/// Asserts that nothing panics, decoded requests round-trip, commands are at worst rejected, and two replicas reach the
/// same state.
pub fn fuzz_calls(bytes: &[u8]) {
    let mut replicas = [machine(), machine()];
    let mut rest = bytes;
    for index in 1..=MESSAGES_MAX as u64 {
        let Some((len, remaining)) = rest.split_first() else {
            break;
        };
        let (one, remaining) = remaining.split_at(remaining.len().min(usize::from(*len)));
        rest = remaining;
        requests(one);
        let entry = Committed {
            index,
            term: 1,
            command: Command::decode(one).ok(),
        };
        for replica in &mut replicas {
            let applied = replica.apply(std::slice::from_ref(&entry));
            assert!(applied.is_ok(), "{entry:?}: {applied:?}");
        }
    }
    let [one, other] = replicas.map(|replica| replica.digest().expect("the state is readable"));
    assert_eq!(one, other, "the same log gives the same state");
}

fn machine() -> Machine {
    let db = Database::builder().create_with_backend(InMemoryBackend::new());
    Machine::open(db.expect("a database in memory"), 0, SHARDS).expect("an empty shard")
}

/// Validates `bytes` as each request type, as the request handlers and the node loop do. Most inputs are rejected.
fn requests(bytes: &[u8]) {
    if let Some(it) = read::<SignUpRequest>(bytes) {
        let _ = validate::sign_up(&it.phone, 0, SHARDS);
    }
    if let Some(it) = read::<OpenSessionRequest>(bytes) {
        let _ = validate::open_session(it.user, it.device, 0, SHARDS);
    }
    if let Some(it) = read::<SendCommand>(bytes) {
        let _ = validate::send(&it, SHARDS);
    }
    if let Some(it) = read::<AcknowledgeRequest>(bytes) {
        let _ = validate::own_device(it.user, it.device, 0, SHARDS);
    }
    if let Some(it) = read::<HistoryRequest>(bytes) {
        let _ = validate::conversation(it.conversation, 0, SHARDS);
    }
    if let Some(it) = read::<GroupCommand>(bytes) {
        let _ = validate::change_group(&it, SHARDS);
    }
    if let Some(it) = read::<ImportContactsRequest>(bytes) {
        let _ = validate::import(&it.phones);
    }
    if let Some(it) = read::<FenceRequest>(bytes) {
        let _ = validate::fence(it.sessions.len());
    }
}

fn read<M: Message + Default + PartialEq + Debug>(bytes: &[u8]) -> Option<M> {
    let message = M::decode(bytes).ok()?;
    let again = M::decode(message.encode_to_vec().as_slice());
    assert_eq!(again.as_ref(), Ok(&message), "a decoded message round-trips");
    Some(message)
}
