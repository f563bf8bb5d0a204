//! Judges the markers that a `send` load sends along its paths at the end of a run.

use firedrill_core::history::{BrokenPath, PathKind};

use crate::{
    checks::{CheckAccumulator, describe},
    window::{History, SystemView},
};

/// Adds a violation for each broken path of this kind, unless the system refused its markers and one of its ends is a
/// declared standby.
pub(super) fn check(history: &History, system: &SystemView, kind: PathKind, tally: &mut CheckAccumulator) {
    let Some(checked) = system.paths_checked(kind) else {
        return;
    };
    tally.add_assertions(checked.working);
    let has_standby = |path: &BrokenPath| {
        [&path.from, &path.to]
            .into_iter()
            .flatten()
            .any(|it| history.plan().expect.is_standby(&system.name, it))
    };
    let is_excused = |path: &BrokenPath| kind == PathKind::BetweenNodes && path.is_refused && has_standby(path);
    for path in checked.broken.iter().filter(|path| !is_excused(path)) {
        tally.add_assertions(1);
        tally.violated(checked.at, || {
            let on = |node: &Option<String>| node.as_ref().map(|it| format!(" on {it}")).unwrap_or_default();
            let (inbox, error) = (&path.inbox, &path.error);
            if kind == PathKind::AsSent {
                let (device, from, to) = (describe::device(path.user, path.device), on(&path.from), on(&path.to));
                return format!(
                    "after the load, a message to {inbox} from a sender{from} reached {device}{to}, which {error}"
                );
            }
            if kind == PathKind::IntoStorage {
                return format!(
                    "after the last heal, a message to {inbox} from a sender{} was {error}",
                    on(&path.from)
                );
            }
            let recipient = match (kind, &path.to) {
                (PathKind::BetweenNodes, Some(node)) => format!("its subscribers on {node}"),
                (PathKind::ToOfflineSession, _) => {
                    let device = describe::device(path.user, path.device);
                    format!("{device}{} if it is offline when they are sent", on(&path.to))
                }
                _ => describe::device(path.user, path.device) + &on(&path.to),
            };
            format!(
                "after the last heal, messages to {inbox} from a sender{} do not reach {recipient} ({error})",
                on(&path.from)
            )
        });
    }
    if checked.undecided > 0 {
        tally.inconclusive(|| match kind {
            PathKind::ToGroupMember => format!(
                "{} markers to consumer groups were refused, or lost while some members got none; such a member may be deaf, \
                 or only idle",
                checked.undecided
            ),
            _ => format!(
                "{} paths could not be checked after the load: a session could not log in at its first node, or the \
                 system was too slow; see the nodes' logs",
                checked.undecided
            ),
        });
    }
}
