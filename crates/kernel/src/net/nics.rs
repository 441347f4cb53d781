//! The stack's access to the machine's NICs.

use rayos_base::network_port::NetworkPort;

/// NICs by index; an unplugged one is `None` until it returns.
pub trait Nics {
    fn port(&mut self, index: usize) -> Option<&mut dyn NetworkPort>;
}
