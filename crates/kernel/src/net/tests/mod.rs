//! Tests that inject frames into the stack and check what it sends.

mod attacks;
mod flows;
mod fuzz;
mod golden;
mod rig;
mod routers;
mod unreachable;
mod vm_nics;

use super::network::Network;

#[test]
fn a_network_fits_on_the_stack_that_builds_it() {
    // The value passes through a few stack frames before it is boxed.
    assert!(
        size_of::<Network>() <= 12 * 1024,
        "{}",
        size_of::<Network>()
    );
}
