//! Segments and task state of each core, with the exception stacks.

use rayos_base::limits::CORES_MAX;
use spin::Once;
use x86_64::VirtAddr;
use x86_64::instructions::segmentation::{CS, DS, ES, SS, Segment};
use x86_64::instructions::tables::load_tss;
use x86_64::structures::gdt::{Descriptor, GlobalDescriptorTable, SegmentSelector};
use x86_64::structures::tss::TaskStateSegment;

/// The number of exceptions that have their own stack, in case the interrupted stack is unusable.
pub const EXCEPTION_STACK_COUNT: usize = 4;

/// The index in the interrupt stack table, counted from 1.
#[derive(Clone, Copy)]
pub enum ExceptionStack {
    DoubleFault = 1,
    NonMaskable = 2,
    MachineCheck = 3,
    PageFault = 4,
}

struct Tables {
    task: TaskStateSegment,
    segments: Once<(GlobalDescriptorTable, [SegmentSelector; 3])>,
}

/// The tables of each core. The boot core uses the last entry until its own stacks exist.
static TABLES: [Once<Tables>; CORES_MAX + 1] = [const { Once::new() }; CORES_MAX + 1];

#[repr(align(16))]
struct EarlyStack {
    _bytes: [u8; 16 * 1024],
}

/// Mutable, or it would be placed in read-only memory.
static mut EARLY_STACK: EarlyStack = EarlyStack {
    _bytes: [0; 16 * 1024],
};

/// Loads early tables for the boot core, in which all exceptions share one stack.
pub fn load_early() {
    let bottom = VirtAddr::from_ptr(&raw const EARLY_STACK);
    let top = (bottom + size_of::<EarlyStack>() as u64).as_u64();
    load(CORES_MAX, [top; EXCEPTION_STACK_COUNT]);
}

/// Loads the running core's own tables; `tops` are the ends of its exception stacks.
pub fn load(core: usize, tops: [u64; EXCEPTION_STACK_COUNT]) {
    let tables = TABLES[core].call_once(|| {
        let mut task = TaskStateSegment::new();
        let mut stacks = task.interrupt_stack_table;
        for (entry, top) in stacks.iter_mut().zip(tops) {
            *entry = VirtAddr::new(top);
        }
        task.interrupt_stack_table = stacks;
        Tables {
            task,
            segments: Once::new(),
        }
    });

    let (table, [code, data, task]) = tables.segments.call_once(|| {
        let mut table = GlobalDescriptorTable::new();
        let code = table.append(Descriptor::kernel_code_segment());
        let data = table.append(Descriptor::kernel_data_segment());
        let task = table.append(Descriptor::tss_segment(&tables.task));
        (table, [code, data, task])
    });

    table.load();
    // SAFETY: the selectors are those of the table just loaded, which is static.
    // GS keeps its base, since only CS, SS, DS and ES are written.
    unsafe {
        CS::set_reg(*code);
        SS::set_reg(*data);
        DS::set_reg(*data);
        ES::set_reg(*data);
        load_tss(*task);
    }
}

/// The code, data and task selectors of a core that has called `load`, and the address of its task state.
pub(super) fn selectors_and_tss(core: usize) -> ([u64; 3], VirtAddr) {
    let tables = TABLES[core].wait();
    let selectors = tables.segments.wait().1.map(|it| it.0.into());
    (selectors, VirtAddr::from_ptr(&tables.task))
}
