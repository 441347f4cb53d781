//! Patches the source of the boot loader, so that it loads `rayos.cfg`.
//!
//! `bootloader` passes one extra file to the kernel. It must be named `ramdisk`, the BIOS stage finds it only by a
//! lower-case long name, and an empty file stops the boot. On Windows and Linux, however, saving `rayos.cfg` may leave
//! only the short name `RAYOS.CFG`. Both stages are therefore patched to use the real name, compare names by FAT's
//! rules, and treat an empty file as absent.
//!
//! The UEFI stage also has the firmware measure the kernel file before it is used, and passes the firmware's log to the
//! kernel. On an installed disk, both stages load the updated kernel if there is one.

use std::fs;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, bail, ensure};

use super::compiler::Compiler;
use super::{slots, uefi_hand_over};
use crate::deadline::Deadline;
use crate::process;

const VERSION: &str = "0.11.15";
/// Timeout for downloading sources that are not in the registry cache.
const FETCH_TIMEOUT: Duration = Duration::from_secs(5 * 60);

/// The packages to patch, each with the directory in which `bootloader`'s build script looks for its sources.
const STAGES: &[(&str, &str)] = &[
    ("bootloader-x86_64-bios-stage-2", "bios/stage-2"),
    ("bootloader-x86_64-uefi", "uefi"),
];

/// Replaces text that occurs exactly once in a file.
struct Edit {
    file: &'static str,
    before: &'static str,
    after: &'static str,
}

const EDITS: &[Edit] = &[
    Edit {
        file: "bios/stage-2/src/main.rs",
        before: r#"try_load_file("ramdisk", ramdisk_start,"#,
        after: r#"try_load_file("rayos.cfg", ramdisk_start,"#,
    },
    // Return early for an empty file: it has no first cluster, so following its cluster chain would fail.
    Edit {
        file: "bios/stage-2/src/main.rs",
        before: "    let file_size = file.file_size().into();\n",
        after: "    let file_size = file.file_size().into();\n    if file_size == 0 {\n        return Some(0);\n    }\n",
    },
    // The unpatched loader drops the last letter of a short name that is followed by blanks.
    Edit {
        file: "bios/stage-2/src/fat.rs",
        before: r#"                const SKIP_SPACE: u8 = 0x20;
                let mut iter = slice.iter().copied();
                match iter.position(|c| c != SKIP_SPACE) {
                    Some(start_idx) => {
                        let end_idx =
                            start_idx + iter.position(|c| c == SKIP_SPACE).unwrap_or(slice.len());
                        core::str::from_utf8(&slice[start_idx..end_idx]).map_err(|_| ())
                    }
                    None => Ok(""),
                }
"#,
        after: "                core::str::from_utf8(slice).map(|text| text.trim_end_matches(' ')).map_err(|_| ())\n",
    },
    // Ignore case, skip volume labels, and do not match part of a longer name.
    Edit {
        file: "bios/stage-2/src/fat.rs",
        before: r"            RawDirectoryEntry::Normal(entry) => entry
                .short_filename_main
                .chars()
                .chain(entry.short_filename_extension.chars())
                .eq(name.chars()),
            RawDirectoryEntry::LongName(entry) => entry.name().eq(name.chars().map(Ok)),
",
        after: r#"            RawDirectoryEntry::Normal(entry) => {
                let (main, extension) = name.rsplit_once('.').unwrap_or((name, ""));
                entry.attributes & directory_attributes::VOLUME_ID == 0
                    && entry.short_filename_main.eq_ignore_ascii_case(main)
                    && entry.short_filename_extension.eq_ignore_ascii_case(extension)
            }
            RawDirectoryEntry::LongName(entry) => {
                entry.order == 0x41
                    && entry.name().map(|c| c.map(|c| c.to_ascii_lowercase())).eq(name.chars().map(Ok))
            }
"#,
    },
    Edit {
        file: "uefi/src/main.rs",
        before: r#"load_file_from_boot_method(image, st, "ramdisk\0", boot_mode)"#,
        after: r#"load_file_from_boot_method(image, st, "rayos.cfg\0", boot_mode)"#,
    },
    // Treat an empty file as absent, because allocating zero pages for it would fail.
    Edit {
        file: "uefi/src/main.rs",
        before: "    let file_size = usize::try_from(file_info.file_size()).unwrap();\n",
        after: "    let file_size = usize::try_from(file_info.file_size()).unwrap();\n    if file_size == 0 {\n        \
                return None;\n    }\n",
    },
    Edit {
        file: "uefi/src/main.rs",
        before: "mod memory_descriptor;\n",
        after: "mod hand_over;\nmod memory_descriptor;\nmod slots;\n",
    },
    Edit {
        file: "uefi/src/main.rs",
        before: r#"load_file_from_boot_method(image, st, "kernel-x86_64\0", boot_mode)?;"#,
        after: r#"slots::load(st, image).or_else(|| load_file_from_boot_method(image, st, "kernel-x86_64\0", boot_mode))?;"#,
    },
    Edit {
        file: "bios/stage-2/src/main.rs",
        before: "mod screen;\n",
        after: "mod screen;\nmod slots;\n",
    },
    Edit {
        file: "bios/stage-2/src/main.rs",
        before: r#"load_file("kernel-x86_64", KERNEL_DST, &mut fs, &mut disk, disk_buffer);"#,
        after: r#"slots::load(disk_number, KERNEL_DST, disk_buffer)
        .unwrap_or_else(|| load_file("kernel-x86_64", KERNEL_DST, &mut fs, &mut disk, disk_buffer));"#,
    },
    Edit {
        file: "uefi/src/main.rs",
        before: "    Some(Kernel::parse(kernel_slice))\n",
        after: "    hand_over::measure_kernel(st, kernel_slice);\n    Some(Kernel::parse(kernel_slice))\n",
    },
    // Read the log as late as possible, but before boot services end.
    Edit {
        file: "uefi/src/main.rs",
        before: "    log::trace!(\"exiting boot services\");\n",
        after: "    let ramdisk = hand_over::with_log(&st, ramdisk.as_deref());\n    log::trace!(\"exiting boot services\");\n",
    },
];

/// Writes the patched sources to `directory` and returns the path of `bootloader`.
pub fn prepare(compiler: &Compiler, directory: &Path) -> anyhow::Result<PathBuf> {
    let original = fetch(compiler, &directory.join("fetch"))?;
    let registry = original
        .parent()
        .context("the package `bootloader` has no directory of its own")?;
    let copy = directory.join("bootloader");
    if copy.exists() {
        fs::remove_dir_all(&copy).with_context(|| format!("cannot replace {}", copy.display()))?;
    }
    copy_directory(&original, &copy)?;
    for (package, subdirectory) in STAGES {
        let stage = copy.join(subdirectory);
        copy_directory(&registry.join(format!("{package}-{VERSION}")), &stage)?;
        // Otherwise cargo treats the stage as an unlisted member of our workspace.
        let manifest = stage.join("Cargo.toml");
        let text = read(&manifest)? + "\n[workspace]\n";
        fs::write(&manifest, text)
            .with_context(|| format!("cannot write {}", manifest.display()))?;
    }
    for edit in EDITS {
        let path = copy.join(edit.file);
        let text = edit.apply(&read(&path)?)?;
        fs::write(&path, text).with_context(|| format!("cannot write {}", path.display()))?;
    }
    for (file, text) in added_modules() {
        let path = copy.join(file);
        fs::write(&path, text).with_context(|| format!("cannot write {}", path.display()))?;
    }
    Ok(copy)
}

fn added_modules() -> impl Iterator<Item = (&'static str, String)> {
    let hand_over = (uefi_hand_over::FILE, uefi_hand_over::SOURCE.to_string());
    slots::modules().into_iter().chain([hand_over])
}

/// Returns a string that changes whenever the loader's code does. It is used to detect stale builds.
pub fn fingerprint() -> String {
    let edits: String = EDITS
        .iter()
        .flat_map(|edit| [edit.file, edit.before, edit.after])
        .collect();
    let added: String = added_modules().map(|(_, text)| text).collect();
    format!("{VERSION} {edits} {added}")
}

impl Edit {
    fn apply(&self, text: &str) -> anyhow::Result<String> {
        let count = text.matches(self.before).count();
        ensure!(
            count == 1,
            "the boot loader's {} has {count} places to change instead of one; is it version {VERSION}?",
            self.file
        );
        Ok(text.replacen(self.before, self.after, 1))
    }
}

/// Fetches the packages with cargo and returns the path of `bootloader`; the stages are next to it.
fn fetch(compiler: &Compiler, directory: &Path) -> anyhow::Result<PathBuf> {
    let mut manifest = String::from(
        "[package]\nname = \"fetch\"\nversion = \"0.0.0\"\nedition = \"2024\"\n[workspace]\n[dependencies]\n",
    );
    for package in STAGES
        .iter()
        .map(|(package, _)| *package)
        .chain(["bootloader"])
    {
        manifest.push_str(&format!("{package} = \"={VERSION}\"\n"));
    }
    fs::create_dir_all(directory.join("src"))?;
    fs::write(directory.join("Cargo.toml"), manifest)?;
    fs::write(directory.join("src/lib.rs"), "")?;

    let mut cargo = compiler.cargo();
    cargo
        .current_dir(directory)
        .args(["metadata", "--format-version", "1"]);
    let output = process::output(&mut cargo, Deadline::after(FETCH_TIMEOUT))?;
    if !output.success {
        bail!(
            "cannot fetch the boot loader's sources: {}",
            output.stderr.trim()
        );
    }
    let metadata: serde_json::Value =
        serde_json::from_str(&output.stdout).context("cargo's answer is not readable")?;
    let packages = metadata["packages"]
        .as_array()
        .context("cargo's answer lists no packages")?;
    let manifest = packages
        .iter()
        .find(|package| package["name"] == "bootloader")
        .and_then(|package| package["manifest_path"].as_str())
        .context("cargo does not say where the package `bootloader` is")?;
    Ok(Path::new(manifest).with_file_name(""))
}

fn copy_directory(from: &Path, to: &Path) -> anyhow::Result<()> {
    let failed = || format!("{} cannot be copied to {}", from.display(), to.display());
    fs::create_dir_all(to).with_context(failed)?;
    for entry in fs::read_dir(from).with_context(failed)? {
        let path = entry.with_context(failed)?.path();
        let target = to.join(path.file_name().with_context(failed)?);
        if path.is_dir() {
            copy_directory(&path, &target)?;
        } else {
            fs::copy(&path, &target).with_context(failed)?;
        }
    }
    Ok(())
}

fn read(path: &Path) -> anyhow::Result<String> {
    fs::read_to_string(path).with_context(|| format!("cannot read {}", path.display()))
}

#[cfg(test)]
mod tests {
    use super::*;

    const EDIT: Edit = Edit {
        file: "main.rs",
        before: "ramdisk",
        after: "rayos.cfg",
    };

    #[test]
    fn an_edit_replaces_its_single_match() {
        assert_eq!(EDIT.apply("load(ramdisk)").unwrap(), "load(rayos.cfg)");
    }

    #[test]
    fn an_edit_with_zero_or_two_matches_fails() {
        for text in ["load(kernel)", "load(ramdisk); load(ramdisk)"] {
            let error = EDIT.apply(text).unwrap_err().to_string();
            assert!(error.contains("main.rs"), "{error}");
        }
    }
}
