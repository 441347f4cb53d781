//! Updates the status panel of the virtual display once a second.

use super::Lookup;
use crate::net::network::Network;
use crate::subsystem::KernelContext;
use core::fmt;
use rayos_base::display::{PanelItem, PanelItems};
use rayos_base::fixed::Text;
use rayos_base::time::{Duration, Instant};
use rayos_platform::arch::view::CpuView;

const UPDATE_INTERVAL: Duration = Duration::from_secs(1);
const MEBIBYTE: u64 = 1 << 20;

#[derive(Default)]
pub(super) struct PanelWriter {
    /// The time of the next update, or `None` if there is no display. In that case, every tick checks for a new
    /// display.
    next: Option<Instant>,
    /// Busy and idle nanoseconds of all cores at the previous update.
    before: Option<(u64, u64)>,
    load: Option<u64>,
}

impl PanelWriter {
    /// Updates the panel if due.
    pub(super) fn maybe_update(&mut self, cx: &mut KernelContext) {
        let now = cx.now();
        if self.next.is_some_and(|next| now < next) {
            return;
        }
        if cx.machine.display().is_none() {
            self.next = None;
            return;
        }
        self.next = Some(now + UPDATE_INTERVAL);
        let items = self.items(cx);
        if let Some(display) = cx.machine.display() {
            display.show_panel(&items);
        }
    }

    /// The time of the next update.
    pub(super) const fn next_deadline(&self) -> Option<Instant> {
        self.next
    }

    /// Computes the fraction of time that the cores have been busy since the previous update.
    fn update_load(&mut self, cpu: &CpuView) {
        let cores = cpu.cores.iter();
        let sums = cores.fold((0, 0), |(busy, idle), core| {
            (busy + core.busy.as_nanos(), idle + core.idle.as_nanos())
        });
        self.load = self.before.replace(sums).and_then(|before| {
            let busy = sums.0.saturating_sub(before.0);
            let all = busy + sums.1.saturating_sub(before.1);
            (u128::from(busy) * 100)
                .checked_div(u128::from(all))
                .map(|share| share as u64)
        });
    }

    fn items(&mut self, cx: &mut KernelContext) -> PanelItems {
        let now = cx.now();
        let cpu = cx.cpu();
        let memory = cx.memory();
        self.update_load(&cpu);

        let cores = cpu.cores.len();
        let plural = if cores == 1 { "" } else { "s" };
        let used = memory.total_bytes.saturating_sub(memory.free_bytes) / MEBIBYTE;
        let total = memory.total_bytes / MEBIBYTE;

        let address = cx.get::<Network>().stack().first_address();
        let address = address.map(|(ip, length)| Text::format(format_args!("{ip}/{length}")));
        let uplink = cx.get::<Network>().stack().uplink_port();
        let port = uplink.and_then(|index| Some(cx.machine.port(index)?.info()));

        let seconds = now.as_nanos() / 1_000_000_000;
        let hours = seconds / 3600;
        let minutes = seconds / 60 % 60;
        let uptime = format_args!("{hours}:{minutes:02}:{:02}", seconds % 60);

        let item = |label, value| PanelItem { label, value };
        let text = |text: fmt::Arguments<'_>| Some(Text::format(text));
        [
            item("machine", text(format_args!("rayos, {cores} core{plural}"))),
            item("uptime", text(uptime)),
            item("address", address),
            item(
                "load",
                self.load.and_then(|load| text(format_args!("{load} %"))),
            ),
            item("memory", text(format_args!("{used} of {total} MiB"))),
            item(
                "link",
                match port {
                    Some(port) if port.is_link_up => text(format_args!("{} up", port.name)),
                    Some(port) => text(format_args!("{} down", port.name)),
                    None => text(format_args!("no port")),
                },
            ),
        ]
    }
}
