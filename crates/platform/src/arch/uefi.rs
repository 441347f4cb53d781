//! Reads and writes the firmware's variables (UEFI 2.10, 8.2).
//!
//! The firmware runs at its physical addresses, with its own page tables and stack, and with interrupts off (2.3.4).
//! An exception in it becomes an error. A panic may write a variable: only the first call and `get_variable` allocate,
//! and no call waits for another.
//!
//! Invariant: one call runs at a time, and none follows an exception.

use super::traps::TrapFrame;
use super::vector_registers::{self, SavedVectorRegisters};
use crate::limits::LARGE_STACK_BYTES;
use crate::memory::{self, MemoryError};
use alloc::vec;
use alloc::vec::Vec;
use core::arch::naked_asm;
use core::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};
use rayos_base::sync::IrqLock;
use spin::Once;
use x86_64::registers::control::Cr3;

/// Offsets in `EFI_RUNTIME_SERVICES` (4.5).
const GET_VARIABLE: u64 = 72;
const SET_VARIABLE: u64 = 88;
const QUERY_VARIABLE_INFO: u64 = 128;
/// The GUID 8be4df61-93ca-11d2-aa0d-00e098032b8c (3.3).
pub const GLOBAL_VARIABLE: VendorGuid = [0x11d2_93ca_8be4_df61, 0x8c2b_0398_e000_0daa];
/// Non-volatile, with access for boot services and at run time.
const ATTRIBUTES: u64 = 0b111;
const VARIABLE_BYTES_MAX: usize = 4096;
const NAME_UNITS_MAX: usize = 31;
const ERROR_BIT: u64 = 1 << 63;
const NOT_FOUND: u64 = 14;

static ENVIRONMENT: Once<CallEnvironment> = Once::new();
static CALL_LOCK: IrqLock<()> = IrqLock::new(());
static KERNEL_STACK_POINTER: AtomicU64 = AtomicU64::new(0);
static HAS_CRASHED: AtomicBool = AtomicBool::new(false);

/// The namespace of a variable, as a GUID is stored in memory.
pub type VendorGuid = [u64; 2];

struct CallEnvironment {
    stack_top: u64,
    root_table: u64,
}

#[derive(Clone, Copy, Debug, thiserror::Error)]
pub enum UefiError {
    #[error("the firmware reports UEFI error {0}")]
    Status(u64),
    #[error("the firmware has crashed")]
    Crashed,
    #[error("the firmware is busy")]
    Busy,
    #[error(transparent)]
    Memory(#[from] MemoryError),
}

#[derive(Clone, Copy)]
pub struct UefiRuntime {
    table: u64,
}

impl UefiRuntime {
    /// `table` is the address of the runtime services that the boot loader has passed.
    pub const fn new(table: u64) -> Self {
        Self { table }
    }

    /// A variable that does not exist is empty.
    pub fn get_variable(&self, vendor: &VendorGuid, name: &str) -> Result<Vec<u8>, UefiError> {
        let name = encode_name(name);
        let mut value = vec![0u8; VARIABLE_BYTES_MAX];
        let mut size = value.len();
        let arguments = [
            name.as_ptr() as u64,
            vendor.as_ptr() as u64,
            0,
            &raw mut size as u64,
            value.as_mut_ptr() as u64,
        ];
        // SAFETY: the pointer to the attributes is optional, and `value` has room for `size` bytes.
        match unsafe { self.call(GET_VARIABLE, arguments) } {
            Ok(()) => value.truncate(size),
            Err(UefiError::Status(NOT_FOUND)) => value.clear(),
            Err(error) => return Err(error),
        }
        Ok(value)
    }

    /// An empty value deletes the variable.
    pub fn set_variable(
        &self,
        vendor: &VendorGuid,
        name: &str,
        value: &[u8],
    ) -> Result<(), UefiError> {
        let name = encode_name(name);
        let arguments = [
            name.as_ptr() as u64,
            vendor.as_ptr() as u64,
            ATTRIBUTES,
            value.len() as u64,
            value.as_ptr() as u64,
        ];
        // SAFETY: the firmware only reads the name, the vendor and `value`.
        unsafe { self.call(SET_VARIABLE, arguments) }
    }

    /// Returns the space that is left for non-volatile variables.
    pub fn free_variable_bytes(&self) -> Result<u64, UefiError> {
        let mut total = 0u64;
        let mut free = 0u64;
        let mut largest = 0u64;
        let arguments = [
            ATTRIBUTES,
            &raw mut total as u64,
            &raw mut free as u64,
            &raw mut largest as u64,
            0,
        ];
        // SAFETY: the firmware writes 64 bits through each pointer. The service exists since UEFI 2.0.
        unsafe { self.call(QUERY_VARIABLE_INFO, arguments) }?;
        Ok(free)
    }

    /// # Safety
    ///
    /// The arguments are valid for the service.
    unsafe fn call(&self, service: u64, arguments: [u64; 5]) -> Result<(), UefiError> {
        let environment = ENVIRONMENT.try_call_once(CallEnvironment::new)?;

        let result = CALL_LOCK.try_with(|_| {
            if HAS_CRASHED.load(Relaxed) {
                return Err(UefiError::Crashed);
            }

            // SAFETY: these tables are used only while the lock is held.
            unsafe { memory::address_space::share_kernel_half(environment.root_table) };
            let mut registers = SavedVectorRegisters::empty();
            registers.save();
            vector_registers::reset_control();
            // SAFETY: the lock is held, and the kernel never allocates the firmware's runtime memory.
            let status = unsafe {
                enter_firmware(
                    self.table + service,
                    &arguments,
                    environment.stack_top,
                    environment.root_table,
                )
            };
            // SAFETY: they were saved above.
            unsafe { registers.restore() };

            if HAS_CRASHED.load(Relaxed) {
                return Err(UefiError::Crashed);
            }
            if status & ERROR_BIT != 0 {
                return Err(UefiError::Status(status & !ERROR_BIT));
            }
            Ok(())
        });
        result.unwrap_or(Err(UefiError::Busy))
    }
}

/// Converts a name to UTF-16, with a zero at its end.
fn encode_name(name: &str) -> [u16; NAME_UNITS_MAX + 1] {
    let mut units = [0; _];
    for (slot, unit) in units
        .iter_mut()
        .zip(name.encode_utf16().take(NAME_UNITS_MAX))
    {
        *slot = unit;
    }
    units
}

impl CallEnvironment {
    fn new() -> Result<Self, MemoryError> {
        Ok(Self {
            stack_top: memory::allocate_stack("firmware", LARGE_STACK_BYTES as u64)?.top(),
            root_table: memory::create_firmware_tables()?,
        })
    }
}

/// Calls the function whose address is at `entry`, in Microsoft's convention (2.3.4.2).
///
/// # Safety
///
/// The caller holds `CALL_LOCK`, and the arguments are valid for the function.
#[unsafe(naked)]
unsafe extern "C" fn enter_firmware(
    entry: u64,
    arguments: &[u64; 5],
    stack_top: u64,
    root_table: u64,
) -> u64 {
    naked_asm!(
        "push rbp", "push rbx", "push r12", "push r13", "push r14", "push r15",
        "pushfq",
        "mov rax, cr3",
        "push rax",
        "mov [rip + {saved}], rsp",
        "mov cr3, rcx",
        // The shadow space, the fifth argument, and padding to 16 bytes.
        "lea rsp, [rdx - 48]",
        "mov rcx, [rsi]",
        "mov rdx, [rsi + 8]",
        "mov r8, [rsi + 16]",
        "mov r9, [rsi + 24]",
        "mov rax, [rsi + 32]",
        "mov [rsp + 32], rax",
        "call qword ptr [rdi]",
        "jmp {finish}",
        saved = sym KERNEL_STACK_POINTER,
        finish = sym leave_firmware,
    );
}

/// Returns from `enter_firmware`, whatever the registers hold.
///
/// # Safety
///
/// Entered only while `enter_firmware` runs on this core.
#[unsafe(naked)]
unsafe extern "custom" fn leave_firmware() {
    naked_asm!(
        "mov rsp, [rip + {saved}]",
        "pop rcx",
        "mov cr3, rcx",
        "popfq",
        "pop r15", "pop r14", "pop r13", "pop r12", "pop rbx", "pop rbp",
        "ret",
        saved = sym KERNEL_STACK_POINTER,
    );
}

/// If the firmware has caused this exception, abandons its call and returns `true`.
pub(super) fn handle_fault(frame: &mut TrapFrame) -> bool {
    /// The NMI, the double fault and the machine check.
    const UNRECOVERABLE: [u64; 3] = [2, 8, 18];
    let is_in_firmware = ENVIRONMENT
        .get()
        .is_some_and(|it| it.root_table == Cr3::read().0.start_address().as_u64());
    if !is_in_firmware || UNRECOVERABLE.contains(&frame.vector) {
        return false;
    }
    HAS_CRASHED.store(true, Relaxed);
    frame.rip = leave_firmware as *const () as u64;
    true
}
