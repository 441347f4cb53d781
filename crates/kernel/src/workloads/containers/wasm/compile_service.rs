//! Has a remote server compile a WebAssembly module to machine code.
//!
//! The boot setting `compile-service` names the server, and the key with which the server's signatures are verified.

use super::program::{ProgramError, WasmProgram};
use crate::cmdline::CompileService;
use crate::security::Security;
use crate::subsystem::{Failure, TaskContext};
use crate::workloads::containers::Lookup;
use crate::workloads::loading::run_job;
use crate::workloads::support_files::request_from_service;
use alloc::vec::Vec;
use rayos_base::digest::{Digest, HashedBytes};
use rayos_boot::CodeSignature;

const UNSIGNED: &str = "the code has no valid signature";

/// Sends a module to the compile service, verifies the signature of the returned machine code, and loads that code. The
/// signature also says which compiler the service used. That compiler's digest is added to this node's measured boot
/// log, so that remote attestation shows it.
pub(super) async fn compile(
    cx: &mut TaskContext,
    service: CompileService,
    digest: Digest,
    module: Vec<u8>,
) -> Result<WasmProgram, Failure> {
    let response = request_from_service(cx, service, "", module).await?;
    let (program, compiler) = run_job(cx, move || -> Result<_, ProgramError> {
        let (code, signature) = response.split_last_chunk().ok_or(UNSIGNED)?;
        let code = HashedBytes::new(code);
        let compiler = CodeSignature(*signature)
            .verify(&digest, &code.digest(), &service.key)
            .ok_or(UNSIGNED)?;
        Ok((WasmProgram::from_trusted_code(code)?, compiler))
    })
    .await?;

    cx.with(|kernel, _| {
        let now = kernel.now();
        kernel
            .get_mut::<Security>()
            .measure_program(now, "compiler", &compiler)
    })?;
    Ok(program)
}
