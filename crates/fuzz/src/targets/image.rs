//! Fuzzes container and VM images, and the monitor's instruction emulator.

use crate::{Harness, accepted, messages, text};
use rayos_base::virtual_processor::VcpuState;
use rayos_kernel::workloads::containers::program::Program;
use rayos_kernel::workloads::containers::pull;
use rayos_kernel::workloads::containers::sizing::ProgramShape;
use rayos_kernel::workloads::vm::linux::LinuxLoader;
use rayos_kernel::workloads::vm::mmio;
use rayos_platform::memory::guest::GuestMemory;

pub const HARNESSES: &[(&str, Harness)] = &[
    ("wasm", |it| accepted(Program::validate(it, 16 << 20))),
    ("oci-manifest", |it| accepted(pull::parse_manifest(it))),
    ("oci-reference", |it| {
        accepted(pull::ImageReference::parse(text(it)?))
    }),
    ("bzimage", bzimage),
    ("instruction", instruction),
    ("oci-challenge", |it| accepted(pull::token_url(text(it)?))),
    ("wasm-shape", |it| {
        accepted(ProgramShape::parse(it)?.default_memory_bytes())
    }),
];

fn bzimage(input: &[u8]) -> Option<()> {
    let (mut loader, memory) = (LinuxLoader::default(), &mut GuestMemory::new(4 << 20).ok()?);
    messages(input)
        .try_for_each(|it| loader.add_kernel(memory, it))
        .ok()?;
    loader.add_initrd(memory, b"initrd").ok()?;
    loader
        .finish(memory, &mut VcpuState::default(), &[], "")
        .ok()
}

/// The input is the instruction pointer and the guest's memory, which starts with its page table.
fn instruction(input: &[u8]) -> Option<()> {
    let (ip, bytes) = input.split_first_chunk()?;
    let mut memory = GuestMemory::new(2 << 20).ok()?;
    memory.write(0, bytes)?;
    let state = VcpuState {
        ip: u64::from_le_bytes(*ip),
        ..VcpuState::default()
    };
    accepted(mmio::decode(&state, &memory))
}
