//! The guest's local APIC in x2APIC mode: interrupts, and a timer.

use rayos_base::virtual_processor::{Event, State};
use serde::{Deserialize, Serialize};

/// Its registers among those of the processor, and the timer's deadline.
pub const FIRST: u32 = 0x800;
pub const LAST: u32 = 0x83f;
pub const DEADLINE: u32 = 0x6e0;

const TASK_PRIORITY: u32 = 0x808;
const END_OF_INTERRUPT: u32 = 0x80b;
pub const COMMAND: u32 = 0x830;
const TIMER: u32 = 0x832;
const OWN_COMMAND: u32 = 0x83f;

const MASKED: u64 = 1 << 16;

/// An interrupt on its way to processors, as in the command register.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Signal(pub u64);

impl Signal {
    pub const fn reaches(self, from: usize, to: usize) -> bool {
        const LOGICAL: u64 = 1 << 11;
        let target = (self.0 >> 32) as u32;
        match self.0 >> 18 & 0b11 {
            1 => to == from,
            2 => true,
            3 => to != from,
            _ if target == u32::MAX => true,
            _ if self.0 & LOGICAL != 0 => target >> 16 == 0 && target >> to & 1 != 0,
            _ => target as usize == to,
        }
    }
}

/// What the processor of an APIC does.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum Activity {
    /// Waits for a start-up interrupt.
    Unstarted,
    StartsAt(u8),
    Runs,
    Halted,
    /// Halted with interrupts off.
    Stopped,
}

/// One bit for each vector.
#[derive(Default, Serialize, Deserialize)]
struct Vectors([u64; 4]);

impl Vectors {
    fn insert(&mut self, vector: u8) {
        self.0[usize::from(vector / 64)] |= 1 << (vector % 64);
    }

    fn remove(&mut self, vector: u8) {
        self.0[usize::from(vector / 64)] &= !(1 << (vector % 64));
    }

    fn highest(&self) -> Option<u8> {
        let words = self.0.iter().enumerate().rev();
        let mut words = words.filter(|(_, word)| **word != 0);
        let (index, word) = words.next()?;
        Some((index as u32 * 64 + word.ilog2()) as u8)
    }

    /// 32 of them.
    fn part(&self, index: u32) -> u64 {
        self.0[index as usize / 2] >> (index % 2 * 32) & 0xffff_ffff
    }
}

#[derive(Serialize, Deserialize)]
pub struct Apic {
    pub activity: Activity,
    has_non_maskable: bool,
    requested: Vectors,
    /// Those that the guest works on.
    served: Vectors,
    task_priority: u8,
    timer: u64,
    /// Of the time stamp counter; 0 while the timer is off.
    deadline: u64,
    others: [[u32; 32]; 2],
}

impl Default for Apic {
    fn default() -> Self {
        Self {
            requested: Vectors::default(),
            served: Vectors::default(),
            task_priority: 0,
            timer: MASKED,
            deadline: 0,
            others: [[0; 32]; 2],
            activity: Activity::Unstarted,
            has_non_maskable: false,
        }
    }
}

impl Apic {
    pub fn read(&self, processor: usize, register: u32) -> u64 {
        match register {
            DEADLINE => self.deadline,
            0x802 => processor as u64,
            // Version, and the number of its last local entry.
            0x803 => 5 << 16 | 0x14,
            TASK_PRIORITY => self.task_priority.into(),
            0x80d => 1 << processor,
            0x810..=0x817 => self.served.part(register - 0x810),
            0x820..=0x827 => self.requested.part(register - 0x820),
            TIMER => self.timer,
            FIRST..=LAST => self.others.as_flattened()[(register - FIRST) as usize].into(),
            _ => 0,
        }
    }

    pub fn write(&mut self, register: u32, value: u64) {
        match register {
            DEADLINE => self.deadline = value,
            TASK_PRIORITY => self.task_priority = value as u8,
            END_OF_INTERRUPT => {
                if let Some(vector) = self.served.highest() {
                    self.served.remove(vector);
                }
            }
            OWN_COMMAND => self.request(value as u8),
            TIMER => self.timer = value,
            FIRST..=LAST => {
                self.others.as_flattened_mut()[(register - FIRST) as usize] = value as u32
            }
            _ => {}
        }
    }

    pub fn receive(&mut self, Signal(signal): Signal) {
        const ASSERTS: u64 = 1 << 14;
        match signal >> 8 & 0b111 {
            0 | 1 => self.request(signal as u8),
            4 => self.has_non_maskable = true,
            5 if signal & ASSERTS != 0 => *self = Self::default(),
            6 if self.activity == Activity::Unstarted => {
                self.activity = Activity::StartsAt(signal as u8)
            }
            _ => {}
        }
    }

    /// Has its processor something to do?
    pub fn is_awake(&self) -> bool {
        match self.activity {
            Activity::Runs | Activity::StartsAt(_) => true,
            Activity::Halted => self.has_non_maskable || self.next().is_some(),
            Activity::Stopped => self.has_non_maskable,
            Activity::Unstarted => false,
        }
    }

    /// The first 16 belong to faults.
    pub fn request(&mut self, vector: u8) {
        if vector >= 16 {
            self.requested.insert(vector);
        }
    }

    /// When the timer fires; `None` while it is off.
    pub fn deadline(&self) -> Option<u64> {
        (self.deadline != 0).then_some(self.deadline)
    }

    pub fn pass_time(&mut self, count: u64) {
        if self.deadline().is_some_and(|deadline| deadline <= count) {
            self.deadline = 0;
            if self.timer & MASKED == 0 {
                self.request(self.timer as u8);
            }
        }
    }

    /// The interrupt that would come next, if it is more urgent than what the guest does.
    pub fn next(&self) -> Option<u8> {
        let busy = self.served.highest().unwrap_or(0).max(self.task_priority) >> 4;
        self.requested.highest().filter(|vector| vector >> 4 > busy)
    }

    /// Interrupts the guest, or asks to be told when it can be interrupted.
    pub fn deliver(&mut self, state: &mut State) {
        state.wants_opening = false;
        if state.event.is_none() && core::mem::take(&mut self.has_non_maskable) {
            state.event = Some(Event::NonMaskable);
        }
        let Some(vector) = self.next() else {
            return;
        };
        if state.is_open && state.event.is_none() {
            self.requested.remove(vector);
            self.served.insert(vector);
            state.event = Some(Event::Interrupt(vector));
        } else {
            state.wants_opening = true;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn open() -> State {
        State {
            is_open: true,
            ..State::default()
        }
    }

    #[test]
    fn the_more_urgent_interrupt_comes_first_and_others_wait_for_its_end() {
        let mut apic = Apic::default();
        for vector in [0x31, 0xec, 0x32, 3] {
            apic.request(vector);
        }
        let mut state = open();
        apic.deliver(&mut state);
        assert_eq!(state.event, Some(Event::Interrupt(0xec)));
        assert_eq!(apic.next(), None);
        apic.write(END_OF_INTERRUPT, 0);
        let mut state = State::default();
        apic.deliver(&mut state);
        assert!(state.event.is_none() && state.wants_opening);
        assert_eq!(apic.next(), Some(0x32));
        apic.write(TASK_PRIORITY, 0x30);
        assert_eq!(apic.next(), None);
    }

    #[test]
    fn the_timer_fires_once() {
        let mut apic = Apic::default();
        apic.write(TIMER, 2 << 17 | 0xec);
        apic.write(DEADLINE, 100);
        apic.pass_time(99);
        assert_eq!(apic.next(), None);
        apic.pass_time(100);
        assert_eq!((apic.next(), apic.read(0, DEADLINE)), (Some(0xec), 0));
        assert_eq!(apic.read(0, 0x827), 1 << 12);
    }
}
