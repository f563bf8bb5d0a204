//! Faults that stop, freeze or limit nodes.

mod crash_loop;
mod freeze;
mod kill;
mod limit;
mod power_loss;
mod restart;
mod shutdown;
mod stop;
mod stop_all;

pub use crash_loop::CrashLoop;
pub use freeze::Freeze;
pub use kill::Kill;
pub use limit::Limit;
pub use power_loss::PowerLoss;
pub use restart::Restart;
pub use stop::Stop;
pub use stop_all::{StartStage, StopAll};
