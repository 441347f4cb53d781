//! Client of the service that the setting `compile-service` names.

use super::Lookup;
use super::loader::{code_bytes_max, run_job};
use super::program::{Program, ProgramError};
use crate::clients::{NetClients, report};
use crate::config::CompileService;
use crate::net::network::Network;
use crate::security::Security;
use crate::subsystem::{Failure, TaskContext};
use alloc::format;
use alloc::vec::Vec;
use rayos_base::digest::{Digest, HashedBytes};
use rayos_boot::CodeSignature;
use rayos_editor::plain_text::PlainTextFilter;
use rayos_http::{Fetch, PostBody, Url};

const ERROR_BYTES_MAX: usize = 200;
const UNSIGNED: &str = "the code has no valid signature";

/// Has a module compiled, and measures the compiler that the service has used.
pub(super) async fn compile(
    cx: &mut TaskContext,
    service: CompileService,
    digest: Digest,
    module: Vec<u8>,
) -> Result<Program, Failure> {
    let response = request(cx, service, "", module).await?;
    let (program, compiler) = run_job(cx, move || -> Result<_, ProgramError> {
        let (code, signature) = response.split_last_chunk().ok_or(UNSIGNED)?;
        let code = HashedBytes::new(code);
        let compiler = CodeSignature(*signature)
            .verify(&digest, &code.digest(), &service.key)
            .ok_or(UNSIGNED)?;
        Ok((Program::from_trusted_code(code)?, compiler))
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

/// Fetches a support file. Its signature has the digest of its name in place of the compiler's, and zeros in place of
/// the module's, so that it cannot pass for machine code.
pub(crate) async fn fetch_file(
    cx: &mut TaskContext,
    service: CompileService,
    name: &str,
) -> Result<Vec<u8>, Failure> {
    const UNSIGNED: &str = "the file has no valid signature";
    let mut response = request(cx, service, name, Vec::new()).await?;
    let name = HashedBytes::new(name.as_bytes()).digest();
    let verify = move || -> Result<_, ProgramError> {
        let (file, signature) = response.split_last_chunk().ok_or(UNSIGNED)?;
        let digest = HashedBytes::new(file).digest();
        let signed_name = CodeSignature(*signature).verify(&[0; 32], &digest, &service.key);
        if signed_name != Some(name) {
            return Err(UNSIGNED.into());
        }
        response.truncate(file.len());
        Ok(response)
    };
    Ok(run_job(cx, verify).await?)
}

async fn request(
    cx: &mut TaskContext,
    service: CompileService,
    path: &str,
    module: Vec<u8>,
) -> Result<Vec<u8>, Failure> {
    let url = Url::parse(&format!("http://{}/{path}", service.address))?;
    cx.wait_until(|it| it.get::<Network>().stack().is_ready_for(url.address()))
        .await;
    let body = PostBody {
        content_type: "application/wasm",
        body: module.into(),
    };
    let fetch = cx.request(|kernel, reply| {
        let fetch = Fetch::new(kernel.now(), url)
            .with_method("PUT")
            .with_body(body)
            .keeping_body(code_bytes_max(kernel));
        kernel.get_mut::<NetClients>().fetch(fetch, reply)
    });
    let fetch = fetch.await?;
    let body = fetch.body_preview();
    match fetch.result() {
        Some(Err(error)) => Err(report::failure(error, &fetch).into()),
        Some(Ok(summary)) if summary.body_bytes > body.len() as u64 => {
            Err("the response is too large for this node; add memory".into())
        }
        Some(Ok(summary)) if summary.status == 200 => Ok(fetch.into_body()),
        _ => Err(PlainTextFilter::default()
            .filter(&body[..body.len().min(ERROR_BYTES_MAX)])
            .into()),
    }
}
