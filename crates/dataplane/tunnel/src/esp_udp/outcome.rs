//! The result of receiving a packet.

use crate::esp::Opened;

/// The outcome of a packet.
#[derive(Default)]
pub struct Outcome {
    /// Data for the device.
    pub data: Option<Opened>,
    /// Packets that wait for the sender can leave now.
    pub opens_way: bool,
}
