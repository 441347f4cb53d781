//! References and manifests of OCI registries, for WebAssembly artefacts.

use super::images::{Image, parse_name};
use alloc::format;
use alloc::string::String;
use rayos_base::digest::{Digest, Hex, parse_hex, sha256};
use serde_json::Value;

pub const MANIFEST: &str = "application/vnd.oci.image.manifest.v1+json";
pub const INDEX: &str = "application/vnd.oci.image.index.v1+json";
/// The manifest of a single-layer artefact is under 1 KiB.
pub const MANIFEST_BYTES_MAX: usize = 16 << 10;
/// The configuration of an artefact that has none.
pub const EMPTY: &[u8] = b"{}";
/// Media types of WebAssembly layers: the CNCF type, and those used by older tools.
const LAYERS: [&str; 3] = [
    "application/wasm",
    "application/vnd.wasm.content.layer.v1+wasm",
    "application/vnd.module.wasm.content.layer.v1+wasm",
];
const NO_MODULE: &str =
    "the image is not a WebAssembly artefact: it has no layer of type application/wasm";

/// An image reference such as `registry.example:5000/team/hello:1`, optionally with `@sha256:...`.
#[derive(PartialEq, Eq, Debug)]
pub struct ImageReference {
    /// The repository's URL.
    pub base: String,
    /// Repository and tag, without the host.
    pub name: String,
    pub tag: String,
    /// Digest of the manifest.
    pub digest: Option<Digest>,
}

/// The object that a manifest or an index refers to.
#[derive(PartialEq, Eq, Debug)]
pub enum ManifestTarget {
    Manifest(Digest),
    Module { digest: Digest, size: u64 },
}

impl ImageReference {
    /// As with Docker, the first part is a host if it has a dot or a colon.
    pub fn parse(text: &str) -> Option<Self> {
        let (host, rest) = text.split_once('/')?;
        if !host.contains(['.', ':']) || host.starts_with('.') || rest.starts_with('/') {
            return None;
        }
        let (name, digest) = match rest.split_once('@') {
            Some((name, digest)) => (name, Some(parse_digest(digest)?)),
            None => (rest, None),
        };
        let name = parse_name(name)?;
        let (repository, tag) = name.split_once(':')?;
        let scheme = match host
            .rsplit_once(':')
            .and_then(|it| it.1.parse::<u16>().ok())
        {
            None | Some(443) => "https",
            Some(_) => "http",
        };
        Some(Self {
            base: format!("{scheme}://{host}/v2/{repository}"),
            name: name.as_str().into(),
            tag: tag.into(),
            digest,
        })
    }
}

pub fn parse_digest(text: &str) -> Option<Digest> {
    let mut digest = Digest::default();
    (parse_hex(text.strip_prefix("sha256:")?, &mut digest)?.len() == digest.len()).then_some(digest)
}

/// Reads a manifest or an index.
pub fn parse_manifest(bytes: &[u8]) -> Result<ManifestTarget, &'static str> {
    const INVALID: &str = "the registry sent an invalid manifest";
    let manifest: Value = serde_json::from_slice(bytes).map_err(|_| INVALID)?;
    let digest = |entry: &Value| {
        entry["digest"]
            .as_str()
            .and_then(parse_digest)
            .ok_or(INVALID)
    };
    if let Some(entries) = manifest["manifests"].as_array() {
        let entry = entries
            .iter()
            .find(|it| it["platform"]["architecture"] == "wasm");
        return digest(entry.ok_or(NO_MODULE)?).map(ManifestTarget::Manifest);
    }
    let mut layers = manifest["layers"].as_array().ok_or(INVALID)?.iter();
    let layer = layers.find(|it| LAYERS.iter().any(|kind| it["mediaType"] == *kind));
    let layer = layer.ok_or(NO_MODULE)?;
    Ok(ManifestTarget::Module {
        digest: digest(layer)?,
        size: layer["size"].as_u64().ok_or(INVALID)?,
    })
}

/// The manifest under which this node serves an image.
pub fn manifest_of(image: &Image) -> String {
    let entry = |kind: &str, digest: &Digest, size: u64| {
        format!(
            r#"{{"mediaType":"{kind}","digest":"sha256:{}","size":{size}}}"#,
            Hex(digest)
        )
    };
    let kind = LAYERS[0];
    let config = entry(
        "application/vnd.oci.empty.v1+json",
        &sha256(&[EMPTY]),
        EMPTY.len() as u64,
    );
    let layer = entry(kind, &image.digest, image.size);
    format!(
        r#"{{"schemaVersion":2,"mediaType":"{MANIFEST}","artifactType":"{kind}","config":{config},"layers":[{layer}]}}"#
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_reference_begins_with_a_host() {
        let base = |text| ImageReference::parse(text).map(|it| it.base);
        assert_eq!(
            base("a.example/b/c:1").as_deref(),
            Some("https://a.example/v2/b/c")
        );
        assert_eq!(base("a:5000/b").as_deref(), Some("http://a:5000/v2/b"));
        for other in [
            "hello:1",
            "team/hello",
            "./a",
            "http://a/b",
            "a.b/c@sha256:00",
            "a.b/c?d",
        ] {
            assert_eq!(base(other), None, "{other}");
        }
    }

    #[test]
    fn a_broken_manifest_is_an_error() {
        let name = parse_name("a").expect("a valid name");
        let (digest, size) = ([7; 32], 9);
        let text = manifest_of(&Image { name, digest, size });
        assert_eq!(
            parse_manifest(text.as_bytes()),
            Ok(ManifestTarget::Module { digest, size })
        );
        let deep = "[".repeat(MANIFEST_BYTES_MAX);
        for bad in [
            "",
            "7",
            r#"{"layers":[7]}"#,
            &deep,
            &text.replace("sha256", "md5"),
            &text.replace(":9", ":-9"),
        ] {
            assert!(parse_manifest(bad.as_bytes()).is_err(), "{bad}");
        }
    }
}
