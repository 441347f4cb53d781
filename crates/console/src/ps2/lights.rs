//! Sets the keyboard's LEDs.

use rayos_base::input::KeyboardLeds;

const SET_LIGHTS: u8 = 0xed;
const NUM_LOCK: u8 = 1 << 1;
const CAPS_LOCK: u8 = 1 << 2;

/// The number of attempts to set the LEDs before giving up.
const ATTEMPTS_MAX: u8 = 3;

#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
enum State {
    #[default]
    Idle,
    CommandSent,
    CommandAcknowledged,
    ValueSent(u8),
}

#[derive(Default)]
pub(crate) struct LedUpdater {
    state: State,
    wanted: u8,
    /// The LED state that the keyboard last acknowledged, if any.
    lit: Option<u8>,
    attempts: u8,
}

impl LedUpdater {
    pub(crate) fn set(&mut self, is_caps_lock: bool, is_num_lock: bool) {
        let caps = if is_caps_lock { CAPS_LOCK } else { 0 };
        let num = if is_num_lock { NUM_LOCK } else { 0 };
        if self.wanted != caps | num {
            self.wanted = caps | num;
            self.attempts = 0;
            // Start again, so that a lost acknowledgement cannot block the LEDs for ever. A keyboard that is waiting
            // for a value also accepts a new command.
            self.state = State::Idle;
        }
    }

    /// Handles a keyboard that was plugged in again and has lost its LED state.
    pub(crate) fn on_keyboard_reset(&mut self) {
        self.lit = None;
        self.attempts = 0;
        self.state = State::Idle;
    }

    pub(crate) fn on_acknowledge(&mut self) {
        match self.state {
            State::CommandSent => self.state = State::CommandAcknowledged,
            State::ValueSent(value) => {
                self.lit = Some(value);
                self.state = State::Idle;
            }
            State::Idle | State::CommandAcknowledged => {}
        }
    }

    /// Handles the keyboard's request to resend the last byte.
    pub(crate) fn on_resend(&mut self) {
        self.state = State::Idle;
    }

    /// Like `take_command`, for keyboards that set the LEDs in one request.
    pub(crate) fn take_leds(&mut self) -> Option<KeyboardLeds> {
        if self.lit == Some(self.wanted) {
            return None;
        }
        self.lit = Some(self.wanted);
        Some(KeyboardLeds {
            is_num_lock: self.wanted & NUM_LOCK != 0,
            is_caps_lock: self.wanted & CAPS_LOCK != 0,
        })
    }

    pub(crate) fn take_command(&mut self) -> Option<u8> {
        match self.state {
            State::Idle if self.lit != Some(self.wanted) && self.attempts < ATTEMPTS_MAX => {
                self.attempts += 1;
                self.state = State::CommandSent;
                Some(SET_LIGHTS)
            }
            State::CommandAcknowledged => {
                self.state = State::ValueSent(self.wanted);
                Some(self.wanted)
            }
            _ => None,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_lights_follow_the_locks() {
        let mut lights = LedUpdater::default();
        lights.set(true, false);
        assert_eq!(lights.take_command(), Some(SET_LIGHTS));
        assert_eq!(lights.take_command(), None);
        lights.on_acknowledge();
        assert_eq!(lights.take_command(), Some(CAPS_LOCK));
        lights.on_acknowledge();
        assert_eq!(lights.take_command(), None);
        lights.set(false, true);
        assert_eq!(lights.take_command(), Some(SET_LIGHTS));
    }

    #[test]
    fn a_keyboard_that_always_refuses_is_left_alone() {
        let mut lights = LedUpdater::default();
        let mut commands = 0;
        for _ in 0..100 {
            commands += usize::from(lights.take_command().is_some());
            lights.on_resend();
        }
        assert_eq!(commands, usize::from(ATTEMPTS_MAX));
    }

    #[test]
    fn a_lost_answer_delays_the_lights_only_until_the_next_change() {
        let mut lights = LedUpdater::default();
        assert_eq!(lights.take_command(), Some(SET_LIGHTS));
        assert_eq!(lights.take_command(), None);
        lights.set(true, true);
        assert_eq!(lights.take_command(), Some(SET_LIGHTS));
    }
}
