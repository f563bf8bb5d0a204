//! Evidence that a fault took effect or was healed.

use firedrill_backend::SignalEvidence;
use firedrill_core::base::Nanos;

/// An observation confirming that a fault took effect or ended.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Evidence {
    /// For the start of a fault, its first possible effect on any target. For its end, when it was over for all targets.
    pub at: Nanos,
    /// Description of the observation.
    pub text: String,
}

impl Evidence {
    /// Returns the evidence of a heal that had nothing to undo.
    #[must_use]
    pub fn nothing_to_undo(at: Nanos) -> Self {
        (at, "nothing to undo".to_owned()).into()
    }

    /// Combines `parts`, dated at the latest of them, or at `default_at` if there are none.
    pub fn combine(parts: impl IntoIterator<Item = Self>, default_at: Nanos) -> Self {
        let mut at = None;
        let mut texts = Vec::new();
        for part in parts {
            at = at.max(Some(part.at));
            texts.push(part.text);
        }
        Self {
            at: at.unwrap_or(default_at),
            text: texts.join("; "),
        }
    }
}

impl From<(Nanos, String)> for Evidence {
    fn from((at, text): (Nanos, String)) -> Self {
        Self { at, text }
    }
}

impl From<SignalEvidence> for Evidence {
    fn from(signal: SignalEvidence) -> Self {
        Self {
            at: signal.effective,
            text: format!("{}: {}", signal.node, signal.text),
        }
    }
}
