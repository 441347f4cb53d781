//! Shuts the TPM down before the machine reboots or powers off.
//!
//! Limits: blocks for at most `SHUTDOWN_TIMEOUT`; nothing else is running any more.

use crate::codec::packet::{ResponsePacket, emit};
use crate::codec::session::Authorisation;
use crate::codec::simple::Shutdown;
use rayos_base::time::{Duration, Instant};
use rayos_base::tpm::{TpmFault, TpmPort};

/// How long to wait for the TPM to shut down. This is much longer than a TPM needs, and much shorter than the
/// watchdog's timeout.
pub(crate) const SHUTDOWN_TIMEOUT: Duration = Duration::from_millis(1000);
/// Buffer size for the shutdown command and its response. Longer responses are not needed.
const BYTES_MAX: usize = 64;

/// Sends a shutdown (TPM 2.0 Library, part 3, 9.4); returns whether it succeeded.
///
/// Without a shutdown the TPM may count a failed authorisation attempt. A pending command
/// is awaited first, because a TPM handles one at a time.
pub fn shut_down(port: &mut dyn TpmPort, now: &mut dyn FnMut() -> Instant) -> bool {
    let mut command = [0; BYTES_MAX];
    let mut buffer = [0; BYTES_MAX];
    let request = Shutdown { is_clear: true };
    let length = emit(&request, &mut Authorisation::None, &mut command).unwrap_or_default();
    let mut time = now();
    let until = time + SHUTDOWN_TIMEOUT;
    let mut is_sent = false;
    while time < until {
        if !is_sent {
            match port.send(time, &command[..length]) {
                Ok(()) => is_sent = true,
                Err(TpmFault::Busy) => {}
                Err(_) => return false,
            }
        }
        match port.poll(time, &mut buffer) {
            Some(result) if is_sent => return result.is_ok_and(|bytes| is_success(&buffer, bytes)),
            _ => core::hint::spin_loop(),
        }
        time = now();
    }
    false
}

fn is_success(buffer: &[u8], bytes: usize) -> bool {
    let response = ResponsePacket::new_checked(buffer.get(..bytes).unwrap_or_default());
    response.is_ok_and(|response| response.code.is_success())
}
