//! Finds machine code for a module, or else has the module interpreted.
//!
//! Compiling a module is slow, and the resulting machine code runs inside the kernel, so code is reused only if its
//! origin can be verified. Code comes from the first source that has it: the cache on disk, the compile service,
//! another node, this node's own compiler. Without any of them, the module is interpreted.
//!
//! Compiled code is cached on disk next to the module. The cached file ends with an authentication tag, which proves
//! that this node wrote the file for this module and this compiler. The tag's key is derived from the *disk key*, a
//! secret that the node gets from a boot setting or from its TPM.

use super::disk_key::{DiskKey, cache_key};
use super::program::{ProgramError, WasmProgram, install_compiler};
use super::{compile_service, peer_code, sections};
use crate::cluster::Cluster;
use crate::security::Security;
use crate::storage::bundle;
use crate::subsystem::TaskContext;
use crate::workloads::containers::images::{SHORT_DIGEST_BYTES, code_path_of, program_files};
use crate::workloads::containers::loader::{Load, LoadStage};
use crate::workloads::containers::runtime::Program;
use crate::workloads::containers::{Containers, Lookup};
use crate::workloads::loading::{code_bytes_max, read_file, run_job};
use crate::workloads::support_files;
use alloc::format;
use alloc::vec::Vec;
use core::fmt;
use rayos_base::digest::{Digest, HashedBytes, Hex};
use rayos_base::heap::TryGrow;
use rayos_base::log::Level;
use rayos_boot::BundledFile;

pub(super) const FOREIGN_CODE: &str = "built by another node or compiler, or without a disk key";

/// The compiler stays in memory, so it is loaded only if it takes at most 1/8 of the spare heap.
const COMPILER_HEAP_DIVISOR: usize = 8;

#[derive(Default)]
pub(crate) enum CompilerState {
    #[default]
    NotLoaded,
    Installed,
    /// Why the last attempt to load the compiler's code failed. The next program causes another attempt.
    Refused(ProgramError),
}

impl CompilerState {
    pub(crate) fn visit_warnings(&self, visit: &mut dyn FnMut(&str, fmt::Arguments<'_>)) {
        if let Self::Refused(why) = self {
            let text = format_args!("cannot load the compiler: {why}");
            visit("log", text);
        }
    }
}

impl Load {
    pub(in crate::workloads::containers) async fn load_wasm(
        &self,
        cx: &mut TaskContext,
    ) -> Result<WasmProgram, ProgramError> {
        // A node without a compiler of its own caches nothing. It may get code from a compile service, but that service
        // has its own cache.
        let compiler = cx.with(|kernel, _| bundle::trusted_digest(kernel, BundledFile::Compiler));
        let mut key = None;
        if let Some(compiler) = &compiler {
            key = Some(cache_key(cx, compiler, &self.digest).await);
        }
        if let Some(program) = self.load_cached(cx, key).await {
            return Ok(program);
        }

        let service = cx.with(|kernel, _| kernel.boot_view().config.compile_service);
        let mut problem = None;
        if let Some(service) = service {
            let module = self.read_program(cx).await?;
            // Do not send the module to the compile service if it declares too many functions, types or other items.
            // Loading the machine code of such a module would exhaust this node's heap.
            let check = self.verified(module, |file| Ok(sections::check(file.bytes()).is_ok()));
            let (is_within_limits, module) = run_job(cx, check).await?;
            if is_within_limits {
                self.stage.set(LoadStage::Compiling);
                match compile_service::compile(cx, service, self.digest, module).await {
                    Ok(program) => return Ok(program),
                    Err(why) => problem = Some(format!("compile service: {}", why.text)),
                }
            }
        }

        if let Some(compiler) = compiler {
            if let Some(program) = self.load_from_peers(cx, compiler, key).await {
                return Ok(program);
            }
            self.stage.set(LoadStage::Reading);
            let installed = load_compiler(cx, compiler).await;
            let name = BundledFile::Compiler.name();
            problem = installed.err().map(|why| format!("{name}: {why}"));
            self.stage.set(LoadStage::Compiling);
        }

        let result = self.load_module(cx, key).await;
        let Some(problem) = problem else {
            return result;
        };
        self.log(cx, Level::Warn, format_args!("not compiled: {problem}"));
        result.map_err(|error| match error.as_str() {
            super::interpreted::NO_COMPONENTS => problem,
            _ => format!("{problem}; {error}"),
        })
    }

    async fn load_cached(&self, cx: &mut TaskContext, key: Option<DiskKey>) -> Option<WasmProgram> {
        let key = key?;
        let file = read_cached(cx, &self.digest).await.ok()?;
        let load = move || WasmProgram::from_trusted_code(key.verify(&file).ok_or(FOREIGN_CODE)?);
        let result = run_job(cx, load).await;
        if let Err(why) = &result {
            self.log(cx, Level::Warn, format_args!("cached code: {why}"));
        }
        result.ok()
    }

    async fn load_from_peers(
        &self,
        cx: &mut TaskContext,
        compiler: Digest,
        key: Option<DiskKey>,
    ) -> Option<WasmProgram> {
        // Machine code runs in the kernel, so a node that supplies the code could steal this node's signing key for the
        // notary. The notary is the cluster's ledger, which is meant to withstand dishonest nodes. A ledger with fewer
        // than four members cannot do that anyway, and then `trusts_members` is set. By default, accept code from other
        // nodes only in that case. The boot setting `peer-code` overrides the default.
        let is_accepted = cx.with(|kernel, _| {
            let setting = kernel.boot_view().config.accepts_peer_code;
            setting.unwrap_or(kernel.get::<Cluster>().trusts_members)
        });
        if !is_accepted {
            return None;
        }

        self.stage.set(LoadStage::AskingPeers);
        let (node, program, code) = peer_code::fetch(cx, compiler, self.digest).await?;
        self.log(
            cx,
            Level::Info,
            format_args!("got the code from node {node}"),
        );
        self.cache(cx, key, &program, code).await;
        Some(program)
    }

    /// Compiles the module if the compiler is installed, and otherwise gives it to the interpreter.
    async fn load_module(
        &self,
        cx: &mut TaskContext,
        key: Option<DiskKey>,
    ) -> Result<WasmProgram, ProgramError> {
        let budget_bytes =
            cx.with(|kernel, _| kernel.get::<Containers>().table.load_budget_bytes(kernel));
        let module = self.read_program(cx).await?;
        let spare_bytes = cx.with(|kernel, _| kernel.spare_heap_bytes());
        let budget_bytes = budget_bytes.saturating_sub(module.len()).min(spare_bytes);

        let load = self.verified(module, move |file| WasmProgram::load(file, budget_bytes));
        let ((program, code), _) = run_job(cx, load).await?;

        if let Some(code) = code {
            self.log(
                cx,
                Level::Info,
                format_args!("compiled to {} bytes", code.len()),
            );
            self.cache(cx, key, &program, code).await;
        }
        Ok(program)
    }

    /// Returns a closure that checks `module` against the expected digest and then calls `work` on it. The closure
    /// returns the result of `work` together with `module`, so that the caller can use the bytes again.
    fn verified<T, W>(
        &self,
        module: Vec<u8>,
        work: W,
    ) -> impl FnOnce() -> Result<(T, Vec<u8>), ProgramError> + use<T, W>
    where
        W: FnOnce(HashedBytes<'_>) -> Result<T, ProgramError>,
    {
        let digest = self.digest;
        move || {
            let file = HashedBytes::new(&module);
            if file.digest() == digest {
                Ok((work(file)?, module))
            } else {
                Err("the image is damaged on the disk; pull it again".into())
            }
        }
    }

    /// Writes the machine code and its authentication tag to the cache on disk. A failure is not returned, because the
    /// program can run without being cached.
    async fn cache(
        &self,
        cx: &mut TaskContext,
        key: Option<DiskKey>,
        program: &WasmProgram,
        mut code: Vec<u8>,
    ) {
        let (Some(key), Some(digest)) = (key, program.code_digest()) else {
            return;
        };
        let tag = key.tag(&digest);
        if code.try_grow_exact(tag.len()).is_ok() {
            code.extend(tag);
            Containers::make_room(cx, code.len()).await;
            let path = code_path_of(&self.digest);
            if let Err(why) = program_files::write_file(cx, &self.digest, &path, &code).await {
                self.log(cx, Level::Warn, format_args!("not cached: {}", why.text));
            }
        }
    }

    fn log(&self, cx: &mut TaskContext, level: Level, text: fmt::Arguments<'_>) {
        let text = format_args!("{}: {text}", Hex(&self.digest[..SHORT_DIGEST_BYTES]));
        cx.with(|kernel, _| kernel.write_log(level, "compiler", text));
    }
}

/// Installs the compiler, unless it is installed already.
///
/// The compiler's digest is added to the measured boot log, so that remote attestation shows which compiler the node
/// uses. The boot settings are in that log too, but they do not name a compiler that came with a RayOS update.
async fn load_compiler(cx: &mut TaskContext, trusted: Digest) -> Result<(), ProgramError> {
    let is_installed = cx.with(|kernel, _| {
        let state = &kernel.get::<Containers>().compiler;
        matches!(state, CompilerState::Installed)
    });
    if is_installed {
        return Ok(());
    }

    let bytes_max = cx.with(|kernel, _| kernel.spare_heap_bytes() / COMPILER_HEAP_DIVISOR);
    let code = support_files::read_bundled(cx, BundledFile::Compiler, trusted, bytes_max).await?;
    cx.with(|kernel, _| {
        let now = kernel.now();
        kernel
            .get_mut::<Security>()
            .measure_program(now, "compiler", &trusted)
    })?;

    let result = run_job(cx, move || install_compiler(&code, &trusted)).await;
    let state = match &result {
        Ok(()) => CompilerState::Installed,
        Err(why) => CompilerState::Refused(why.clone()),
    };
    cx.with(|kernel, _| kernel.get_mut::<Containers>().compiler = state);
    result
}

pub(super) async fn read_cached(
    cx: &mut TaskContext,
    module: &Digest,
) -> Result<Vec<u8>, ProgramError> {
    let bytes_max = cx.with(|kernel, _| code_bytes_max(kernel));
    let file = read_file(cx, &code_path_of(module), bytes_max).await?;
    Ok(file.ok_or("not cached")?)
}
