//! Flow control of a serial line: stops and restarts the other end.
//!
//! RTS is always used. An overrun shows that RTS is not wired, so from then on XOFF and XON are sent as well. They are
//! never sent on a line that has had no overrun.

use crate::limits::SERIAL_RECEIVE_BYTES;

/// The number of queued bytes at which the peer is told to stop. The rest of the queue leaves room for the hundreds of
/// bytes that a USB adapter may still send.
const STOP_AT: usize = SERIAL_RECEIVE_BYTES / 2;
const RESUME_AT: usize = SERIAL_RECEIVE_BYTES / 4;

const XON: u8 = 0x11;
const XOFF: u8 = 0x13;

/// A flow control signal for the peer.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct FlowSignal {
    pub is_ready: bool,
    /// XON or XOFF, for a line without RTS.
    pub byte: Option<u8>,
}

#[derive(Default)]
pub(crate) struct SerialFlow {
    is_stopped: bool,
    has_overrun: bool,
}

impl SerialFlow {
    #[cfg(target_os = "none")]
    pub(crate) const fn is_stopped(&self) -> bool {
        self.is_stopped
    }

    pub(crate) const fn on_overrun(&mut self) {
        self.has_overrun = true;
    }

    /// Returns the signal to send if the number of queued bytes has crossed a water mark.
    pub(crate) fn on_queue_level(&mut self, bytes: usize) -> Option<FlowSignal> {
        let is_stopped = if self.is_stopped {
            bytes > RESUME_AT
        } else {
            bytes >= STOP_AT
        };
        if is_stopped == self.is_stopped {
            return None;
        }
        self.is_stopped = is_stopped;
        let byte = if is_stopped { XOFF } else { XON };
        Some(FlowSignal {
            is_ready: !is_stopped,
            byte: self.has_overrun.then_some(byte),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn signal(is_ready: bool, byte: Option<u8>) -> Option<FlowSignal> {
        Some(FlowSignal { is_ready, byte })
    }

    #[test]
    fn the_sender_stops_at_half_and_resumes_at_a_quarter() {
        let mut flow = SerialFlow::default();
        assert_eq!(flow.on_queue_level(STOP_AT - 1), None);
        assert_eq!(flow.on_queue_level(STOP_AT), signal(false, None));
        assert_eq!(flow.on_queue_level(SERIAL_RECEIVE_BYTES), None);
        assert_eq!(flow.on_queue_level(RESUME_AT + 1), None);
        assert_eq!(flow.on_queue_level(RESUME_AT), signal(true, None));
        assert_eq!(flow.on_queue_level(0), None);
    }

    #[test]
    fn sends_xon_and_xoff_after_an_overrun() {
        let mut flow = SerialFlow::default();
        flow.on_queue_level(STOP_AT);
        flow.on_overrun();
        assert_eq!(flow.on_queue_level(0), signal(true, Some(XON)));
        assert_eq!(flow.on_queue_level(STOP_AT), signal(false, Some(XOFF)));
    }
}
