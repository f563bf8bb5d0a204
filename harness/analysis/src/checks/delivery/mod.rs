//! Checks on the stream of messages that each device receives.

pub(crate) mod bad_resume;
pub(crate) mod duplicate_delivered;
pub(crate) mod false_current;
pub(crate) mod misattributed;
pub(crate) mod own_device_staleness;
pub(crate) mod stream_gap;
pub(crate) mod stream_regress;

use crate::window::Device;

/// A monitor's state for each device, initially the default.
#[derive(Default)]
pub(crate) struct PerDevice<T>(pub(crate) Vec<T>);

impl<T: Default> PerDevice<T> {
    #[inline]
    pub(crate) fn of(&mut self, device: &Device) -> &mut T {
        if self.0.len() <= device.index {
            self.0.resize_with(device.index + 1, T::default);
        }
        &mut self.0[device.index]
    }
}
