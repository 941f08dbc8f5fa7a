//! The disks of a fleet, drawn by a seed.

use crate::inputs::Inputs;

/// One disk, an item of its own.
#[derive(Debug, Clone, Copy, PartialEq)]
pub(crate) struct Disk {
    /// Bytes that are allocated and read.
    pub(crate) bytes: f64,
    /// Of them, what changed since the night before.
    pub(crate) changed_share: f64,
}

/// Numbers that a seed draws: splitmix64 (Steele, Lea and Flood, 2014).
struct Draw(u64);

impl Draw {
    fn next(&mut self) -> u64 {
        tresor_vocabulary::splitmix::next(&mut self.0)
    }

    /// Between 0 and 1.
    fn share(&mut self) -> f64 {
        (self.next() >> 11) as f64 / (1_u64 << 53) as f64
    }
}

/// Draws disks.
pub(crate) fn draw(count: u32, seed: u64, inputs: &Inputs) -> Vec<Disk> {
    let mut draw = Draw(seed);
    let ratio = inputs.disk_bytes_max / inputs.disk_bytes_min;
    (0..count)
        .map(|_| Disk {
            bytes: (inputs.disk_bytes_min * ratio.powf(draw.share())).round(),
            changed_share: (2.0 * inputs.changed_share * draw.share()).min(1.0),
        })
        .collect()
}
