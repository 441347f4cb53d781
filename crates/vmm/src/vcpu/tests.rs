//! Tests with scripted vCPUs.

use super::*;
use crate::devices::{VmDeviceKind, VmDevices};
use crate::machine::VmParts;
use rayos_base::prng::Prng;
use rayos_base::virtual_processor::{Doorbell, VcpuMode, VcpuState};
use rayos_platform::memory::guest::GuestMemory;
use std::collections::VecDeque;
use std::sync::Arc;
use std::vec::Vec;

/// A VM exit, and a function that changes the guest's state before that exit.
type Step = (VmExit, fn(&mut VcpuState));

/// Replays scripted exits, one microsecond apart.
struct Script {
    exits: VecDeque<Step>,
    state: VcpuState,
    count: u64,
}

impl VirtualProcessor for Script {
    fn state(&mut self) -> &mut VcpuState {
        &mut self.state
    }

    fn mode(&self) -> VcpuMode {
        VcpuMode::LONG
    }

    fn doorbell(&self) -> Arc<Doorbell> {
        Arc::new(Doorbell::new(|_| {}))
    }

    fn start_at(&mut self, page: u8) {
        self.state.ip = u64::from(page) << 12;
    }

    fn save(&self) -> Vec<u8> {
        Vec::new()
    }

    fn restore(&mut self, _: &[u8]) -> Result<(), &'static str> {
        Ok(())
    }

    fn take_load_count(&mut self) -> u64 {
        0
    }

    fn is_core_wanted(&self) -> bool {
        true
    }

    fn wake_node(&self) {}

    fn run(&mut self, until: Instant) -> VmExit {
        self.count += 1000;
        let Some((exit, change)) = self.exits.pop_front() else {
            self.count = self.count.max(until.as_nanos());
            return VmExit::Paused;
        };
        self.state.event = None;
        self.state.is_interruptible = true;
        change(&mut self.state);
        exit
    }

    fn cpuid(&self, _: u32, _: u32) -> [u32; 4] {
        [u32::MAX; 4]
    }

    fn time(&self) -> TscReading {
        TscReading {
            now: Instant::from_nanos(self.count),
            count: self.count,
            hz: 1_000_000_000,
        }
    }
}

/// A VM with two vCPUs; the first follows the script.
pub(crate) fn parts(exits: &[Step]) -> VmParts {
    let script = |exits: &[Step]| {
        Box::new(Script {
            exits: exits.iter().copied().collect(),
            state: VcpuState::default(),
            count: 0,
        })
    };
    let processors = vec![Vcpu::new(0, script(exits)), Vcpu::new(1, script(&[]))];
    let devices = VmDevices::new(
        &[
            VmDeviceKind::Network,
            VmDeviceKind::Console,
            VmDeviceKind::Entropy,
            VmDeviceKind::Balloon,
        ],
        None,
    );
    VmParts::new(GuestMemory::new(4096).unwrap(), processors, devices, 0)
}

fn machine(exits: &[Step]) -> (VirtualMachine, Vec<Vcpu>) {
    let parts = parts(exits);
    (VirtualMachine::new(parts.board), parts.processors)
}

fn run_script(exits: &[Step]) -> SliceOutcome {
    let (machine, mut processors) = machine(exits);
    processors[0].run(&machine, 1)
}

const fn port(port: u16, is_read: bool) -> VmExit {
    VmExit::Port(PortAccess {
        port,
        bytes: 1,
        is_read,
        is_string: false,
        is_repeated: false,
        ip: 0,
    })
}

#[test]
fn a_guest_prints_sleeps_until_its_timer_and_switches_itself_off() {
    let (machine, mut processors) = machine(&[
        (port(serial::FIRST_PORT, false), |it| {
            it.general[RAX] = b'a'.into()
        }),
        (VmExit::WriteMsr, |it| {
            it.general[RCX] = apic::TSC_DEADLINE.into();
            it.general[RAX] = 9_000_000;
        }),
        (VmExit::Halted, |_| {}),
        (port(0x80, true), |_| {}),
        (port(acpi::SLEEP_PORT, false), |it| it.general[RAX] = 0x34),
    ]);
    assert_eq!(
        processors[0].run(&machine, 1),
        SliceOutcome::Idle(Some(Instant::from_nanos(9_000_000)))
    );
    assert_eq!(machine.board.lock().chipset.serial.output, b"a");
    machine.board.lock().send_interrupt(None, ApicMessage(0x30));
    assert_eq!(processors[0].run(&machine, 1), SliceOutcome::PoweredOff);
    assert_eq!(processors[0].run(&machine, 1), SliceOutcome::Expired);
}

#[test]
fn an_interrupt_ends_without_an_exit_unless_another_one_waits() {
    let mut apic = apic::Apic::default();
    let mut memory = GuestMemory::new(4096).unwrap();
    apic.write(0x4b56_4d04, 8 | 1);
    apic.request_interrupt(0x31);
    apic.request_interrupt(0x30);
    for flag in [0, 1] {
        apic.write(0x80b, 0);
        apic.deliver_interrupt(&mut VcpuState {
            is_interruptible: true,
            ..VcpuState::default()
        });
        apic.offer_pv_eoi(&mut memory);
        assert_eq!(memory.read_array(8), Some([flag]));
    }
    apic.collect_pv_eoi(&mut memory);
    assert_eq!(
        (memory.read_array(8), apic.read(0, 0x811)),
        (Some([0]), 1 << 16)
    );
    apic.offer_pv_eoi(&mut memory);
    memory.write(8, &[0]);
    apic.collect_pv_eoi(&mut memory);
    assert_eq!(apic.read(0, 0x811), 0);
}

#[test]
fn a_fatal_exit_stops_the_guest_with_a_reason() {
    let far = VmExit::Memory { address: u64::MAX };
    for exit in [far, VmExit::Shutdown] {
        assert!(matches!(
            run_script(&[(exit, |_| {})]),
            SliceOutcome::Failed(_)
        ));
    }
    let asleep = run_script(&[(VmExit::Halted, |it| it.is_interruptible = false)]);
    assert!(matches!(asleep, SliceOutcome::Failed(_)));
}

#[test]
fn a_failed_entry_or_an_unknown_exit_names_its_reason() {
    use rayos_base::virtual_processor::ExitCause::*;
    let cases = [
        (VmxInstruction(7), "VM entry failed: VM-instruction error 7"),
        (
            VmxExit(0x8000_0021),
            "VM entry failed: VT-x exit reason 33, qualification 0x4",
        ),
        (
            VmxExit(67),
            "unknown VT-x exit reason 67, qualification 0x4",
        ),
        (
            SvmExit(u32::MAX),
            "VM entry failed: AMD-V VMEXIT_INVALID, qualification 0x4",
        ),
        (
            SvmExit(0xa5),
            "unknown AMD-V exit code 0xa5, qualification 0x4",
        ),
    ];
    for (cause, text) in cases {
        let exit = VmExit::Unexpected(UnexpectedExit {
            cause,
            qualification: 4,
            ip: 0x7c00,
        });
        let SliceOutcome::Crashed(reported) = run_script(&[(exit, |_| {})]) else {
            panic!("the guest survives {cause:?}");
        };
        assert_eq!(reported.to_string(), format!("{text}, RIP 0x7c00"));
    }
}

#[test]
fn a_clock_page_outside_guest_memory_raises_a_fault() {
    for address in [4090, 0xffff_ffff, u64::MAX] {
        let VmParts {
            mut board,
            mut processors,
        } = parts(&[]);
        let state = processors[0].inner.state();
        state.ip = 2;
        state.general[RCX] = clock::MSR_SYSTEM_TIME.into();
        state.general[RAX] = address & 0xffff_ffff | 1;
        state.general[RDX] = address >> 32;
        assert_eq!(
            processors[0].handle_exit(&mut board, VmExit::WriteMsr),
            Ok(())
        );
        assert_eq!(
            processors[0].inner.state().event,
            Some(InjectedEvent::GeneralProtection)
        );
    }
}

#[test]
fn a_pause_is_announced_only_in_a_clock_that_is_enabled() {
    let VmParts {
        mut board,
        mut processors,
    } = parts(&[]);
    for (value, flags) in [(0x101, 3), (0x100, 0)] {
        let state = processors[0].inner.state();
        state.general[RCX] = clock::MSR_SYSTEM_TIME.into();
        state.general[RAX] = value;
        state.general[RDX] = 0;
        assert_eq!(
            processors[0].handle_exit(&mut board, VmExit::WriteMsr),
            Ok(())
        );
        board.memory.write(0x100 + 29, &[0]).unwrap();
        board.announce_pause();
        assert_eq!(board.read_page(0)[0x100 + 29], flags);
    }
}

#[test]
fn a_second_processor_waits_until_the_first_starts_it() {
    let (machine, mut processors) = machine(&[(VmExit::WriteMsr, |it| {
        it.general[RCX] = apic::MSR_ICR.into();
        it.general[RDX] = 1;
        it.general[RAX] = 0x609;
    })]);
    assert_eq!(processors[1].run(&machine, 1), SliceOutcome::Idle(None));
    processors[0].run(&machine, 1);
    assert!(machine.board.lock().doorbells[1].is_rung());
    assert_eq!(processors[1].run(&machine, 1), SliceOutcome::Expired);
    assert_eq!(processors[1].inner.state().ip, 0x9000);
}

#[test]
fn a_damaged_state_is_refused_or_harms_only_its_machine() {
    let VmParts {
        board,
        mut processors,
    } = parts(&[]);
    let saved = board.save(processors.iter_mut().collect()).unwrap();
    let mut prng = Prng::new(4);
    let mut refused = 0;
    for _ in 0..2000 {
        let mut damaged = saved.clone();
        let mut parts = parts(&[]);
        for _ in 0..3 {
            damaged[prng.below(saved.len() as u64) as usize] ^= 1 << prng.below(8);
        }
        refused += u32::from(parts.restore(&damaged).is_err());
        parts.board.chipset.devices.has_work = true;
        parts.processors[0].run(&VirtualMachine::new(parts.board), 1);
    }
    assert!((100..1900).contains(&refused), "{refused}");
}
