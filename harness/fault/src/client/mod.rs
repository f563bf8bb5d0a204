//! Faults that change what the workload's clients do.

mod disconnect;
mod load;
mod pause_clients;
mod restart_clients;

pub use disconnect::{Disconnect, Reconnect};
pub use load::Load;
pub use pause_clients::PauseClients;
pub use restart_clients::RestartClients;
