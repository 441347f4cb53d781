//! Old nodes: years of uptime, years without power, and many boots.
//!
//! Time passes in leaps, in which no kernel runs. So clocks age, but counters of events do not.

mod boots;
mod rounds;
mod site;
mod years;

use rayos_base::time::{Duration, Instant};
use rayos_base::wall_time::{CalendarTime, WallTime};
use rayos_sim::World;

const SECOND: Duration = Duration::from_secs(1);
const DAY: Duration = Duration::from_secs(86_400);
/// The wall time at which a world begins.
const START: WallTime = WallTime::EARLIEST_PLAUSIBLE;

/// Advances the uptime and the wall time of all nodes.
pub fn leap(world: &mut World, span: Duration) {
    for node in 0..world.node_count() {
        world.pause(node, span);
    }
    world.run_for(span);
}

pub fn leap_to(world: &mut World, end: Instant) {
    let span = end.since(world.now());
    leap(world, span);
}

/// When `year` begins, on the world's clock.
pub fn new_year(year: u16) -> Instant {
    let midnight = CalendarTime {
        year,
        ..START.to_calendar()
    };
    let time = WallTime::from_calendar(&midnight).unwrap();
    Instant::from_nanos(time.as_nanos() - START.as_nanos())
}
