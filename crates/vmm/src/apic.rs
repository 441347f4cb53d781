//! The guest's local APIC in x2APIC mode: interrupts, and a timer.

use rayos_base::virtual_processor::{InjectedEvent, VcpuState};
use rayos_platform::memory::guest::GuestMemory;
use serde::{Deserialize, Serialize};

/// The first MSR in the x2APIC range.
pub(crate) const MSR_FIRST: u32 = 0x800;
pub(crate) const MSR_LAST: u32 = 0x83f;
pub(crate) const TSC_DEADLINE: u32 = 0x6e0;

const TASK_PRIORITY: u32 = 0x808;
const END_OF_INTERRUPT: u32 = 0x80b;
pub(crate) const MSR_ICR: u32 = 0x830;
const TIMER: u32 = 0x832;
const SELF_IPI: u32 = 0x83f;
/// `MSR_KVM_PV_EOI_EN` in Linux's Documentation/virt/kvm/x86/msr.rst: the address of a flag, and an enable bit.
const PV_EOI: u32 = 0x4b56_4d04;

const MASKED: u64 = 1 << 16;

/// An interrupt message, in the format of the interrupt command register.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct ApicMessage(pub u64);

impl ApicMessage {
    /// Decodes a message signalled interrupt (Intel SDM 3A, 11.11). As with the I/O APIC, its delivery mode is ignored.
    pub(crate) const fn from_msi(address: u32, data: u32) -> Self {
        let destination = (address >> 12 & 0xff) as u64;
        let is_logical = (address >> 2 & 1) as u64;
        Self(destination << 32 | is_logical << 11 | data as u64 & 0xff)
    }

    pub const fn is_addressed_to(self, from: usize, to: usize) -> bool {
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

/// Activity state of the APIC's vCPU.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum VcpuActivity {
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

    /// Returns the 32-bit word at position `index` in the bitmap.
    fn part(&self, index: u32) -> u64 {
        self.0[index as usize / 2] >> (index % 2 * 32) & 0xffff_ffff
    }
}

#[derive(Serialize, Deserialize)]
pub struct Apic {
    pub activity: VcpuActivity,
    has_pending_nmi: bool,
    requested: Vectors,
    /// The in-service register (ISR).
    in_service: Vectors,
    task_priority: u8,
    timer: u64,
    /// TSC deadline; 0 while the timer is off.
    deadline: u64,
    pv_eoi: u64,
    is_pv_eoi_offered: bool,
    others: [[u32; 32]; 2],
}

impl Default for Apic {
    fn default() -> Self {
        Self {
            requested: Vectors::default(),
            in_service: Vectors::default(),
            task_priority: 0,
            timer: MASKED,
            deadline: 0,
            pv_eoi: 0,
            is_pv_eoi_offered: false,
            others: [[0; 32]; 2],
            activity: VcpuActivity::Unstarted,
            has_pending_nmi: false,
        }
    }
}

impl Apic {
    pub fn read(&self, processor: usize, register: u32) -> u64 {
        match register {
            TSC_DEADLINE => self.deadline,
            PV_EOI => self.pv_eoi,
            0x802 => processor as u64,
            // Version, and the index of the last LVT entry.
            0x803 => 5 << 16 | 0x14,
            TASK_PRIORITY => self.task_priority.into(),
            0x80d => 1 << processor,
            0x810..=0x817 => self.in_service.part(register - 0x810),
            0x820..=0x827 => self.requested.part(register - 0x820),
            TIMER => self.timer,
            MSR_FIRST..=MSR_LAST => {
                self.others.as_flattened()[(register - MSR_FIRST) as usize].into()
            }
            _ => 0,
        }
    }

    pub fn write(&mut self, register: u32, value: u64) {
        match register {
            TSC_DEADLINE => self.deadline = value,
            TASK_PRIORITY => self.task_priority = value as u8,
            END_OF_INTERRUPT => {
                if let Some(vector) = self.in_service.highest() {
                    self.in_service.remove(vector);
                }
            }
            PV_EOI => self.pv_eoi = value,
            SELF_IPI => self.request_interrupt(value as u8),
            TIMER => self.timer = value,
            MSR_FIRST..=MSR_LAST => {
                self.others.as_flattened_mut()[(register - MSR_FIRST) as usize] = value as u32
            }
            _ => {}
        }
    }

    pub fn receive(&mut self, ApicMessage(signal): ApicMessage) {
        const ASSERTS: u64 = 1 << 14;
        match signal >> 8 & 0b111 {
            0 | 1 => self.request_interrupt(signal as u8),
            4 => self.has_pending_nmi = true,
            5 if signal & ASSERTS != 0 => *self = Self::default(),
            6 if self.activity == VcpuActivity::Unstarted => {
                self.activity = VcpuActivity::StartsAt(signal as u8)
            }
            _ => {}
        }
    }

    /// Lets the guest end its interrupt by clearing a flag, without an exit, unless another one waits for that.
    pub fn offer_pv_eoi(&mut self, memory: &mut GuestMemory) {
        let may_offer = self.pv_eoi & 1 != 0
            && self.in_service.highest().is_some()
            && self.requested.highest().is_none();
        if !may_offer {
            self.is_pv_eoi_offered = false;
            return;
        }
        let written = memory.write(self.pv_eoi & !3, &[1]);
        self.is_pv_eoi_offered = written.is_some();
    }

    /// Ends the interrupt if the guest has cleared the flag, and otherwise withdraws the offer.
    pub fn collect_pv_eoi(&mut self, memory: &mut GuestMemory) {
        if !self.is_pv_eoi_offered {
            return;
        }
        self.is_pv_eoi_offered = false;
        let flag_address = self.pv_eoi & !3;
        if memory.read_array(flag_address) == Some([0]) {
            self.write(END_OF_INTERRUPT, 0);
        } else {
            memory.write(flag_address, &[0]);
        }
    }

    /// Whether the vCPU is runnable.
    pub fn is_awake(&self) -> bool {
        match self.activity {
            VcpuActivity::Runs | VcpuActivity::StartsAt(_) => true,
            VcpuActivity::Halted => self.has_pending_nmi || self.next_vector().is_some(),
            VcpuActivity::Stopped => self.has_pending_nmi,
            VcpuActivity::Unstarted => false,
        }
    }

    /// Requests an interrupt. Ignores the first 16 vectors, which are reserved for exceptions.
    pub fn request_interrupt(&mut self, vector: u8) {
        if vector >= 16 {
            self.requested.insert(vector);
        }
    }

    /// When the timer fires; `None` while it is off.
    pub fn deadline(&self) -> Option<u64> {
        (self.deadline != 0).then_some(self.deadline)
    }

    /// Returns whether the timer has expired.
    pub fn update_timer(&mut self, tsc: u64) -> bool {
        let is_due = self.deadline().is_some_and(|deadline| deadline <= tsc);
        if is_due {
            self.deadline = 0;
            if self.timer & MASKED == 0 {
                self.request_interrupt(self.timer as u8);
            }
        }
        is_due
    }

    /// Returns the highest pending vector, if its priority is above the processor's current priority.
    pub fn next_vector(&self) -> Option<u8> {
        let in_service = self.in_service.highest().unwrap_or(0);
        let priority = in_service.max(self.task_priority) >> 4;
        self.requested
            .highest()
            .filter(|vector| vector >> 4 > priority)
    }

    /// Injects a pending interrupt. If the guest cannot accept one yet, requests a VM exit for the moment when it can.
    pub fn deliver_interrupt(&mut self, state: &mut VcpuState) {
        state.wants_interrupt_window = false;
        if state.event.is_none() && self.has_pending_nmi {
            self.has_pending_nmi = false;
            state.event = Some(InjectedEvent::NonMaskable);
        }
        let Some(vector) = self.next_vector() else {
            return;
        };
        if state.is_interruptible && state.event.is_none() {
            self.requested.remove(vector);
            self.in_service.insert(vector);
            state.event = Some(InjectedEvent::Interrupt(vector));
        } else {
            state.wants_interrupt_window = true;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn interruptible() -> VcpuState {
        VcpuState {
            is_interruptible: true,
            ..VcpuState::default()
        }
    }

    #[test]
    fn higher_priority_interrupt_comes_first_and_others_wait_for_eoi() {
        let mut apic = Apic::default();
        for vector in [0x31, 0xec, 0x32, 3] {
            apic.request_interrupt(vector);
        }
        let mut state = interruptible();
        apic.deliver_interrupt(&mut state);
        assert_eq!(state.event, Some(InjectedEvent::Interrupt(0xec)));
        assert_eq!(apic.next_vector(), None);
        apic.write(END_OF_INTERRUPT, 0);
        let mut state = VcpuState::default();
        apic.deliver_interrupt(&mut state);
        assert!(state.event.is_none() && state.wants_interrupt_window);
        assert_eq!(apic.next_vector(), Some(0x32));
        apic.write(TASK_PRIORITY, 0x30);
        assert_eq!(apic.next_vector(), None);
    }

    #[test]
    fn the_timer_fires_once() {
        let mut apic = Apic::default();
        apic.write(TIMER, 2 << 17 | 0xec);
        apic.write(TSC_DEADLINE, 100);
        apic.update_timer(99);
        assert_eq!(apic.next_vector(), None);
        apic.update_timer(100);
        assert_eq!(
            (apic.next_vector(), apic.read(0, TSC_DEADLINE)),
            (Some(0xec), 0)
        );
        assert_eq!(apic.read(0, 0x827), 1 << 12);
    }
}
