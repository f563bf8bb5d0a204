//! Faults that stop, freeze or limit nodes.

pub(crate) mod cold_start;
pub(crate) mod count_guard;
pub(crate) mod crash_loop;
pub(crate) mod freeze;
pub(crate) mod freeze_tracker;
pub(crate) mod kill;
pub(crate) mod limit;
pub(crate) mod limit_tracker;
pub(crate) mod nodes;
pub(crate) mod power_loss;
pub(crate) mod restart;
pub(crate) mod stop;
pub(crate) mod stop_all;
