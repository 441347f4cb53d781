//! The log, the trace ring and the crash guard of the machine.
//!
//! They are statics, because the panic handler reads them.

use rayos_base::crash_guard::CrashGuard;
use rayos_base::log::Log;
use rayos_base::trace::TraceRing;

/// The kernel log of this machine.
pub(crate) static LOG: Log = Log::new();
pub(crate) static TRACE: TraceRing = TraceRing::new();
pub(crate) static CRASH_GUARD: CrashGuard = CrashGuard::new(None);
