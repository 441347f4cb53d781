//! The processor. One of the two folders with unsafe code.
//!
//! Everything except `crypto` and `view` exists on bare metal only.

#[cfg(target_arch = "x86_64")]
pub mod crypto;
pub mod view;

#[cfg(target_os = "none")]
pub mod apic;
#[cfg(target_os = "none")]
pub mod backtrace;
#[cfg(target_os = "none")]
pub mod clock;
#[cfg(target_os = "none")]
pub mod context;
#[cfg(target_os = "none")]
pub mod core_local;
#[cfg(target_os = "none")]
pub mod cpu;
#[cfg(target_os = "none")]
pub mod critical_section;
#[cfg(target_os = "none")]
pub mod fiber;
#[cfg(target_os = "none")]
pub mod gdt;
#[cfg(target_os = "none")]
pub mod interrupts;
#[cfg(target_os = "none")]
pub mod io_apic;
#[cfg(target_os = "none")]
mod kvmclock;
#[cfg(target_os = "none")]
pub mod machine_check;
#[cfg(target_os = "none")]
mod msr;
#[cfg(any(test, target_os = "none"))]
pub mod nmi;
#[cfg(target_os = "none")]
pub mod pic;
#[cfg(target_os = "none")]
pub mod port;
#[cfg(target_os = "none")]
pub mod pvh;
#[cfg(target_os = "none")]
pub mod selftest;
#[cfg(target_os = "none")]
pub mod sensors;
#[cfg(target_os = "none")]
pub mod shootdown;
#[cfg(target_os = "none")]
pub mod smp;
#[cfg(target_os = "none")]
pub mod traps;
#[cfg(any(test, target_os = "none"))]
mod tsc_sync;
#[cfg(target_os = "none")]
pub mod uart;
#[cfg(target_os = "none")]
pub mod uefi;
#[cfg(target_os = "none")]
pub mod vcpu;
#[cfg(target_os = "none")]
pub mod vector_registers;
#[cfg(target_os = "none")]
pub mod vectors;
#[cfg(target_os = "none")]
mod wasmtime_hooks;
