//! Processors that follow a script.

use super::super::{devices::Devices, machine::Parts, settings::Settings};
use super::*;
use rayos_base::prng::Prng;
use rayos_base::virtual_processor::{Doorbell, State};
use rayos_platform::memory::guest::GuestMemory;
use std::collections::VecDeque;
use std::sync::Arc;
use std::vec::Vec;

/// Why it stops, and what the guest has done until then.
type Step = (Exit, fn(&mut State));

/// Stops for what it was told, each time a microsecond later.
struct Script {
    exits: VecDeque<Step>,
    state: State,
    count: u64,
}

impl VirtualProcessor for Script {
    fn state(&mut self) -> &mut State {
        &mut self.state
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

    fn restore(&mut self, _: &[u8]) -> Option<()> {
        Some(())
    }

    fn is_core_wanted(&self) -> bool {
        true
    }

    fn wake_node(&self) {}

    fn run(&mut self, until: Instant) -> Exit {
        self.count += 1000;
        let Some((exit, change)) = self.exits.pop_front() else {
            self.count = self.count.max(until.as_nanos());
            return Exit::Paused;
        };
        (self.state.event, self.state.is_open) = (None, true);
        change(&mut self.state);
        exit
    }

    fn identify(&self, _: u32, _: u32) -> [u32; 4] {
        [u32::MAX; 4]
    }

    fn time(&self) -> Ticks {
        Ticks {
            now: Instant::from_nanos(self.count),
            count: self.count,
            hz: 1_000_000_000,
        }
    }
}

/// With two processors; the first one follows the script.
fn parts(exits: &[Step]) -> Parts {
    let script = |exits: &[Step]| {
        Box::new(Script {
            exits: exits.iter().copied().collect(),
            state: State::default(),
            count: 0,
        })
    };
    let processors = vec![
        Processor::new(0, script(exits)),
        Processor::new(1, script(&[])),
    ];
    let devices = Devices::new(&Settings::parse("a", &["kernel=k", "net=eth0"]).unwrap());
    let board = Board::new(GuestMemory::new(4096).unwrap(), &processors, devices, 0);
    Parts { board, processors }
}

fn machine(exits: &[Step]) -> (VirtualMachine, Vec<Processor>) {
    let parts = parts(exits);
    (VirtualMachine::new(parts.board), parts.processors)
}

fn turn(exits: &[Step]) -> Turn {
    let (machine, mut processors) = machine(exits);
    processors[0].run(&machine, 1)
}

const fn port(port: u16, is_read: bool) -> Exit {
    Exit::Port(PortAccess {
        port,
        bytes: 1,
        is_read,
        is_string: false,
    })
}

#[test]
fn a_guest_prints_sleeps_until_its_timer_and_switches_itself_off() {
    let (machine, mut processors) = machine(&[
        (port(serial::FIRST_PORT, false), |it| {
            it.general[RAX] = b'a'.into()
        }),
        (Exit::WriteRegister, |it| {
            (it.general[RCX], it.general[RAX]) = (apic::DEADLINE.into(), 9_000_000);
        }),
        (Exit::Halted, |_| {}),
        (port(0x80, true), |_| {}),
        (port(acpi::SLEEP_PORT, false), |it| it.general[RAX] = 0x34),
    ]);
    assert_eq!(
        processors[0].run(&machine, 1),
        Turn::Waits(Some(Instant::from_nanos(9_000_000)))
    );
    assert_eq!(machine.board.lock().chips.serial.output, b"a");
    machine.board.lock().send(None, Signal(0x30));
    assert_eq!(processors[0].run(&machine, 1), Turn::PoweredOff);
    assert_eq!(processors[0].run(&machine, 1), Turn::Spent);
}

#[test]
fn what_a_guest_must_not_do_ends_it_with_a_reason() {
    let far = Exit::Memory { address: u64::MAX };
    for exit in [far, Exit::Shutdown, Exit::Unexpected(7)] {
        assert!(matches!(turn(&[(exit, |_| {})]), Turn::Failed(_)));
    }
    let asleep = turn(&[(Exit::Halted, |it| it.is_open = false)]);
    assert!(matches!(asleep, Turn::Failed(_)));
}

#[test]
fn a_page_outside_of_its_memory_is_a_fault_of_the_guest() {
    for address in [4090, 0xffff_ffff, u64::MAX] {
        let Parts {
            mut board,
            mut processors,
        } = parts(&[]);
        let state = processors[0].inner.state();
        state.ip = 2;
        state.general[RCX] = clock::SYSTEM_TIME.into();
        (state.general[RAX], state.general[RDX]) = (address & 0xffff_ffff | 1, address >> 32);
        assert_eq!(processors[0].serve(&mut board, Exit::WriteRegister), Ok(()));
        assert_eq!(processors[0].inner.state().event, Some(Event::Protection));
    }
}

#[test]
fn a_second_processor_waits_until_the_first_starts_it() {
    let (machine, mut processors) = machine(&[(Exit::WriteRegister, |it| {
        (it.general[RCX], it.general[RDX], it.general[RAX]) = (apic::COMMAND.into(), 1, 0x609);
    })]);
    assert_eq!(processors[1].run(&machine, 1), Turn::Waits(None));
    processors[0].run(&machine, 1);
    assert!(machine.board.lock().bells[1].is_rung());
    assert_eq!(processors[1].run(&machine, 1), Turn::Spent);
    assert_eq!(processors[1].inner.state().ip, 0x9000);
}

#[test]
fn a_damaged_state_is_refused_or_harms_only_its_machine() {
    let Parts {
        board,
        mut processors,
    } = parts(&[]);
    let saved = board.save(processors.iter_mut().collect()).unwrap();
    let (mut prng, mut refused) = (Prng::new(4), 0);
    for _ in 0..2000 {
        let (mut damaged, mut parts) = (saved.clone(), parts(&[]));
        for _ in 0..3 {
            damaged[prng.below(saved.len() as u64) as usize] ^= 1 << prng.below(8);
        }
        refused += u32::from(parts.restore(&damaged).is_err());
        parts.board.chips.devices.has_work = true;
        parts.processors[0].run(&VirtualMachine::new(parts.board), 1);
    }
    assert!((100..1900).contains(&refused), "{refused}");
}
