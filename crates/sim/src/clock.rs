//! Steps of a node's wall clock.

use crate::World;
use rayos_base::wall_clock::TimeSource;
use rayos_base::wall_time::WallTime;
use rayos_kernel::clients::NetClients;
use rayos_kernel::registry::Lookup;

/// Sets a node's wall clock as if it had shown `origin` when the world began. That persists across reboots.
pub fn set_origin(world: &mut World, node: usize, origin: WallTime) {
    world.machine(node).settings.rtc = Some(origin);
    let now = world.now();
    let time = WallTime::from_nanos(origin.as_nanos() + now.as_nanos());
    let cx = world.kernel(node).cx();
    cx.clock.set(now, time, TimeSource::Rtc);
    // The time keeper would undo the step in the next tick.
    cx.get_mut::<NetClients>().time.clock = cx.clock;
}
