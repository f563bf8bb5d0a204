//! Tests of retiring a shard for a cluster move, and of aborting the move.

use std::assert_matches;

use firedrill_proto::chat::v1::{RetireCommand, command::Command as Kind};

use super::support::{Shard, open, send, sign_up};
use crate::chat::{Refused, Reply};

fn retire(operation: u64, keep_serving: bool) -> Kind {
    Kind::Retire(RetireCommand {
        operation,
        keep_serving,
    })
}

#[test]
fn retired_shard_is_immutable_until_abort() {
    let mut shard = Shard::alone();
    assert_matches!(shard.refused(retire(5, false)), Refused::Malformed { .. });
    shard.upgrade(2);
    let (a, b) = (shard.user("15550001"), shard.user("15550002"));
    let session = shard.session(a, 1, 1);
    assert_eq!(shard.run(retire(5, false)), Reply::Retired);
    let stopped = shard.machine.content_digest().unwrap();
    shard.time_ms += 1000;
    for late in [sign_up("15550003"), open(a, 1, 2), send((a, 1, session), b, 1, "late")] {
        assert_eq!(shard.refused(late), Refused::Retired);
    }
    assert_eq!(shard.run(retire(5, false)), Reply::Retired);
    assert_eq!(
        shard.machine.content_digest().unwrap(),
        stopped,
        "nothing changes but the index"
    );
    shard.run(retire(5, true));
    assert_eq!((shard.machine.retired(), shard.machine.last_aborted_move()), (0, 5));
    shard.sent(send((a, 1, session), b, 1, "again"));
    assert_ne!(shard.machine.content_digest().unwrap(), stopped);
}

#[test]
fn retire_after_abort_is_ignored() {
    let mut shard = Shard::at_version(2);
    // The abort may arrive before the retire command.
    for (order, retired) in [
        ((5, true), 0),
        ((5, false), 0),
        ((4, false), 0),
        ((6, false), 6),
        ((5, true), 6),
    ] {
        shard.run(retire(order.0, order.1));
        assert_eq!(shard.machine.retired(), retired, "{order:?}");
    }
}

#[test]
fn restore_clears_move_state() {
    let mut shard = Shard::at_version(2);
    shard.run(retire(4, true));
    shard.run(retire(5, false));
    assert_eq!((shard.machine.retired(), shard.machine.last_aborted_move()), (5, 4));
    shard.machine.mark_restored().unwrap();
    assert_eq!((shard.machine.retired(), shard.machine.last_aborted_move()), (0, 0));
}
