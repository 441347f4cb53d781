//! Flow control of a serial line: stops and restarts the other end.
//!
//! RTS is always used. A line that overruns all the same has no wire for it, so from then on
//! XOFF and XON are sent as well; other lines never see these bytes.

use rayos_base::limits::SERIAL_RECEIVE_BYTES;

/// What is free above this takes what a sender has under way: USB adapters buffer hundreds of bytes.
const STOP_AT: usize = SERIAL_RECEIVE_BYTES / 2;
const GO_AT: usize = SERIAL_RECEIVE_BYTES / 4;

const XON: u8 = 0x11;
const XOFF: u8 = 0x13;

/// What to tell the other end.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Signal {
    pub is_ready: bool,
    /// The same as a byte, for a line without RTS.
    pub byte: Option<u8>,
}

#[derive(Default)]
pub struct Flow {
    is_stopped: bool,
    has_overrun: bool,
}

impl Flow {
    pub const fn is_stopped(&self) -> bool {
        self.is_stopped
    }

    pub const fn on_overrun(&mut self) {
        self.has_overrun = true;
    }

    /// Something is to be said when the number of waiting bytes has crossed a mark.
    pub fn on_waiting(&mut self, bytes: usize) -> Option<Signal> {
        let is_stopped = match self.is_stopped {
            true => bytes > GO_AT,
            false => bytes >= STOP_AT,
        };
        if is_stopped == self.is_stopped {
            return None;
        }
        self.is_stopped = is_stopped;
        let byte = if is_stopped { XOFF } else { XON };
        Some(Signal {
            is_ready: !is_stopped,
            byte: self.has_overrun.then_some(byte),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn signal(is_ready: bool, byte: Option<u8>) -> Option<Signal> {
        Some(Signal { is_ready, byte })
    }

    #[test]
    fn the_sender_stops_at_half_and_goes_on_at_a_quarter() {
        let mut flow = Flow::default();
        assert_eq!(flow.on_waiting(STOP_AT - 1), None);
        assert_eq!(flow.on_waiting(STOP_AT), signal(false, None));
        assert_eq!(flow.on_waiting(SERIAL_RECEIVE_BYTES), None);
        assert_eq!(flow.on_waiting(GO_AT + 1), None);
        assert_eq!(flow.on_waiting(GO_AT), signal(true, None));
        assert_eq!(flow.on_waiting(0), None);
    }

    #[test]
    fn a_line_that_has_overrun_is_told_in_bytes_too() {
        let mut flow = Flow::default();
        flow.on_waiting(STOP_AT);
        flow.on_overrun();
        assert_eq!(flow.on_waiting(0), signal(true, Some(XON)));
        assert_eq!(flow.on_waiting(STOP_AT), signal(false, Some(XOFF)));
    }
}
