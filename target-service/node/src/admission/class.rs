//! The priority classes of client calls.

/// A class of client calls, highest priority first. Replication has no class because it never queues.
///
/// Connected users are served before new ones. Acknowledgements come first because they free space and cost almost
/// nothing. Sign-ups come last because they can wait and cost the most.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Class {
    /// Acknowledgements and receipts.
    Acknowledge,
    /// Messages and group changes.
    Send,
    /// Opening a session and its stream.
    Login,
    /// Reads of lists, histories, members and contacts.
    Sync,
    /// Verification codes, accounts and address books.
    SignUp,
}

impl Class {
    /// The number of classes.
    pub(crate) const COUNT: usize = 5;

    /// All classes, highest priority first.
    pub(crate) const ALL: [Self; Self::COUNT] = [Self::Acknowledge, Self::Send, Self::Login, Self::Sync, Self::SignUp];

    /// Returns the name used in the status.
    pub(crate) const fn as_str(self) -> &'static str {
        match self {
            Self::Acknowledge => "acknowledge",
            Self::Send => "send",
            Self::Login => "login",
            Self::Sync => "sync",
            Self::SignUp => "sign_up",
        }
    }

    /// Returns the position in [`Class::ALL`].
    pub(crate) const fn index(self) -> usize {
        self as usize
    }

    /// Returns the relative share of capacity when all classes are saturated.
    pub(crate) const fn weight(self) -> u32 {
        match self {
            Self::Acknowledge => 4,
            Self::Send => 8,
            Self::Login => 4,
            Self::Sync => 2,
            Self::SignUp => 1,
        }
    }

    /// Returns the cost of one call, in percent of a send.
    pub(crate) const fn cost_percent(self) -> u32 {
        match self {
            Self::Acknowledge => 5,
            Self::Send | Self::Login | Self::Sync => 100,
            Self::SignUp => 200,
        }
    }
}
