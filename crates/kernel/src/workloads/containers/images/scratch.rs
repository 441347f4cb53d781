//! Extracts the program from a WebAssembly image that is built `FROM scratch`.
//!
//! The program is the image's `.wasm` file. The node stores only that file. So an image is refused if it has other
//! files, arguments, `ENV` or `VOLUME`, because these would be lost.

use super::pull::Blob;
use super::tar::{TarItem, TarReader};
use crate::subsystem::{Failure, TaskContext};
use crate::workloads::containers::Containers;
use crate::workloads::loading::run_job;
use alloc::string::String;
use alloc::vec::Vec;
use rayos_base::digest::{Digest, sha256};
use rayos_docker::json::parse;
use rayos_fat::files::append_chunk;
use serde_json::Value;

pub(super) const WASM_SIGNATURE: &[u8] = b"\0asm";
const PIECE_BYTES: usize = 64 << 10;
const NOT_ALONE: &str =
    "a WebAssembly image must have one layer with only its program; mount other files";
const HAS_SETTINGS: &str =
    "a WebAssembly image cannot have arguments, ENV or VOLUME; give them to the container";

/// Whether an image's configuration, or a platform in an OCI index, is for WebAssembly.
pub(crate) fn is_wasm(platform: &Value) -> bool {
    matches!(platform["architecture"].as_str(), Some("wasm" | "wasm32"))
}

/// Returns the layer that has the program, or `None` if the image is not for WebAssembly.
pub(crate) fn program_layer<'a>(
    config: &[u8],
    layers: &'a [Blob],
) -> Result<Option<&'a Blob>, &'static str> {
    let image = parse(config).unwrap_or_default();
    if !is_wasm(&image) {
        return Ok(None);
    }
    let process = &image["config"];
    let words = |key: &'static str| {
        process[key]
            .as_array()
            .into_iter()
            .flatten()
            .filter_map(Value::as_str)
    };
    let has_arguments = words("Entrypoint").chain(words("Cmd")).count() > 1;
    // `PATH` is allowed, because every Docker build sets it.
    let has_environment = words("Env").any(|it| !it.starts_with("PATH="));
    if has_arguments || has_environment || process["Volumes"].is_object() {
        return Err(HAS_SETTINGS);
    }
    match layers {
        [layer] => Ok(Some(layer)),
        _ => Err(NOT_ALONE),
    }
}

/// Extracts the program from a layer, which is either a tar file or the program itself. Fails unless the layer has the
/// digest `expected`. Returns the program's digest and its bytes.
pub(crate) async fn extract_program(
    cx: &mut TaskContext,
    layer: Vec<u8>,
    expected: Digest,
) -> Result<(Digest, Vec<u8>), Failure> {
    let bytes_max = cx.with(|cx, _| Containers::program_bytes_max(cx));
    let work = move || -> Result<_, String> {
        if sha256(&[&layer]) != expected {
            return Err("the layer does not match its SHA-256 digest".into());
        }
        if layer.starts_with(WASM_SIGNATURE) {
            return Ok((expected, layer));
        }
        let program = only_file(&layer, bytes_max)?;
        Ok((sha256(&[&program]), program))
    };
    Ok(run_job(cx, work).await?)
}

fn only_file(layer: &[u8], bytes_max: usize) -> Result<Vec<u8>, String> {
    let mut reader = TarReader::default();
    let mut file = Vec::new();
    let mut is_complete = false;
    for piece in layer.chunks(PIECE_BYTES) {
        reader.push(piece);
        while let Some(item) = reader.read()? {
            let chunk = match item {
                TarItem::Chunk(chunk) if !is_complete => chunk,
                _ => return Err(NOT_ALONE.into()),
            };
            let size = chunk.file_size as usize;
            append_chunk(&mut file, chunk.bytes, size, bytes_max)?;
            is_complete = file.len() == size;
        }
    }
    if !is_complete {
        return Err(NOT_ALONE.into());
    }
    Ok(file)
}
