//! Finds the WIT files of WASI 0.2, which come with the `wasip2` crate.

#[cfg(not(feature = "preview2"))]
fn main() {
    println!("cargo::rerun-if-changed=build.rs");
}

/// Writes the macro `bindgen_wasi!`, because `bindgen!` takes the files' path only as a literal.
#[cfg(feature = "preview2")]
fn main() -> Result<(), Box<dyn std::error::Error>> {
    use std::path::{Path, PathBuf};
    use std::process::{Command, Stdio};
    use std::{env, fs};

    // The metadata of the workspace would need all of its dependencies to be downloaded.
    const MANIFEST: &str = "[package]\nname = 'wit'\nedition = '2024'\n[lib]\npath = 'lib.rs'\n[workspace]\n\
        [dependencies]\nwasip2 = { version = '=2.0.2', default-features = false }\n";

    println!("cargo::rerun-if-changed=build.rs");
    let out = PathBuf::from(env::var("OUT_DIR")?);
    fs::write(out.join("Cargo.toml"), MANIFEST)?;
    let output = Command::new(env::var("CARGO")?)
        .args([
            "metadata",
            "--offline",
            "--format-version=1",
            "--manifest-path",
        ])
        .arg(out.join("Cargo.toml"))
        .stderr(Stdio::inherit())
        .output()?;
    let metadata: serde_json::Value =
        serde_json::from_slice(&output.stdout).map_err(|_| "cargo metadata failed")?;
    let mut packages = metadata["packages"].as_array().into_iter().flatten();
    let manifest = packages
        .find(|package| package["name"] == "wasip2")
        .and_then(|package| package["manifest_path"].as_str())
        .ok_or("cargo does not list the crate wasip2")?;
    let wit = Path::new(manifest).with_file_name("wit");
    let source = format!(
        "macro_rules! bindgen_wasi {{ ($($option:tt)*) => {{ \
            wasmtime::component::bindgen!({{ path: {wit:?}, $($option)* }}); }} }}"
    );
    Ok(fs::write(out.join("bindgen_wasi.rs"), source)?)
}
