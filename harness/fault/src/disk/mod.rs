//! Faults of the nodes' FUSE disks.

pub(crate) mod delay;
pub(crate) mod error;
pub(crate) mod full;

use firedrill_backend::disk::DiskCall;

use crate::spec_error::SpecError;

fn all_calls() -> Vec<DiskCall> {
    vec![DiskCall::Read, DiskCall::Write, DiskCall::Fsync]
}

fn check_calls(calls: &[DiskCall]) -> Result<(), SpecError> {
    if calls.is_empty() {
        return Err(SpecError::Invalid(
            "`calls` is empty; list some of read, write and fsync, or omit it for all".to_owned(),
        ));
    }
    Ok(())
}
