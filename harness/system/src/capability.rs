//! The capabilities that systems provide.

use firedrill_backend::Capability;

/// The system reports its leaders.
pub const OBSERVE: Capability = Capability::new("observe");
/// The system can transfer leadership on request.
pub const LEADER_TRANSFER: Capability = Capability::new("leader_transfer");
/// The request rate of the workload can be changed.
pub const LOAD: Capability = Capability::new("load");
/// The workload's clients have sessions that they can drop.
pub const SESSIONS: Capability = Capability::new("sessions");
/// The system can move a replica on request.
pub const PLACEMENT: Capability = Capability::new("placement");
/// Commands can run on the system's nodes.
pub const EXEC: Capability = Capability::new("exec");
/// Spare nodes can be brought into service.
pub const ADD_MEMBERS: Capability = Capability::new("add_members");
/// Nodes can be removed from the system.
pub const REMOVE_MEMBERS: Capability = Capability::new("remove_members");
/// The system's nodes can back up their data on request.
pub const BACKUPS: Capability = Capability::new("backups");
/// The system's nodes can be started as a different release.
pub const RELEASES: Capability = Capability::new("releases");
/// Operator tools can reach the system over the same network path as users.
pub const TOOLS: Capability = Capability::new("tools");
