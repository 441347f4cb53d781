//! Passes build metadata to `version`, and the linker script to the linker.
//!
//! The commit and its time come from the environment (`RAYOS_COMMIT`, `RAYOS_COMMIT_TIME`), so that the same source
//! gives the same kernel with and without git. So does the profile (`RAYOS_PROFILE`), because cargo tells a build script
//! only which profile a custom one inherits from.

use std::env;
use std::process::Command;

fn main() {
    println!("cargo:rerun-if-changed=build.rs");
    println!("cargo:rerun-if-env-changed=RAYOS_COMMIT");
    println!("cargo:rerun-if-env-changed=RAYOS_COMMIT_TIME");
    println!("cargo:rerun-if-env-changed=RAYOS_PROFILE");

    let profile = env::var("RAYOS_PROFILE")
        .or_else(|_| env::var("PROFILE"))
        .ok();
    let facts = [
        ("RAYOS_BUILD_COMMIT", env::var("RAYOS_COMMIT").ok()),
        ("RAYOS_BUILD_TIME", env::var("RAYOS_COMMIT_TIME").ok()),
        ("RAYOS_BUILD_RUSTC", rustc_version()),
        ("RAYOS_BUILD_PROFILE", profile.clone()),
        ("RAYOS_BUILD_TARGET", env::var("TARGET").ok()),
    ];
    for (name, value) in facts {
        println!("cargo:rustc-env={name}={}", value.unwrap_or_default());
    }

    if env::var("CARGO_CFG_TARGET_OS").is_ok_and(|system| system == "none") {
        pass_linker_script(profile.as_deref());
    }
}

fn pass_linker_script(profile: Option<&str>) {
    let folder = env::var("CARGO_MANIFEST_DIR").unwrap_or_default();
    println!("cargo:rerun-if-changed=link.ld");

    // Names and lines take about a third of the size of optimised code. For the quick kernel's, they take 23 %.
    let is_quick = profile == Some("quick");
    let symbols_percent = if is_quick { 27 } else { 40 };
    println!("cargo:rustc-link-arg-bins=--defsym=SYMBOLS_PERCENT={symbols_percent}");

    println!("cargo:rustc-link-arg-bins=-T{folder}/link.ld");
    println!("cargo:rustc-link-arg-bins=--no-pie");
    // Merge each crate's identical copies of generic functions. A debugger needs them apart.
    if profile != Some("gdb") {
        println!("cargo:rustc-link-arg-bins=--icf=all");
    }
}

fn rustc_version() -> Option<String> {
    let output = Command::new(env::var_os("RUSTC")?)
        .arg("--version")
        .output()
        .ok()?;
    Some(String::from_utf8(output.stdout).ok()?.trim().to_string())
}
