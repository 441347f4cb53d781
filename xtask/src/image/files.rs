//! Reads files from a UEFI image.

use std::fs;
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use anyhow::{Context, ensure};

use crate::deadline::Deadline;
use crate::outcome::UserError;
use crate::process;
use crate::workspace::TempDir;

pub const KERNEL: &str = "kernel-x86_64";
pub const UEFI_LOADER: &str = "efi/boot/bootx64.efi";

const SECTOR_BYTES: u64 = 512;
const COPY_TIMEOUT: Duration = Duration::from_secs(60);

/// Reads the file `name` from a UEFI image.
pub fn read(image: &Path, name: &str) -> anyhow::Result<Vec<u8>> {
    let program = process::find_program("mcopy").ok_or_else(|| {
        UserError("mtools is not installed; `cargo xtask doctor --install` installs it".to_string())
    })?;
    let scratch = TempDir::new().context("cannot create a temporary directory")?;
    let copy = scratch.path().join("copy");
    let start = partition_start(image)?;
    let mut command = Command::new(program);
    command
        .args(["-n", "-i", &format!("{}@@{start}", image.display())])
        .arg(format!("::{name}"))
        .arg(&copy);
    let output = process::output(&mut command, Deadline::after(COPY_TIMEOUT))?;
    ensure!(
        output.success,
        "cannot extract {name} from the image: {}",
        output.stderr.trim()
    );
    fs::read(&copy).context("the extracted file is missing")
}

/// Byte offset of the first partition, found through the GPT header in the second sector.
fn partition_start(image: &Path) -> anyhow::Result<u64> {
    use std::os::unix::fs::FileExt;
    let file =
        fs::File::open(image).with_context(|| format!("{} does not exist", image.display()))?;
    let number = |at: u64| {
        let mut bytes = [0; 8];
        file.read_exact_at(&mut bytes, at)
            .map(|()| u64::from_le_bytes(bytes))
    };
    let start = || -> std::io::Result<Option<u64>> {
        let table = number(SECTOR_BYTES + 72)?.checked_mul(SECTOR_BYTES);
        let Some(entry) = table.and_then(|table| table.checked_add(32)) else {
            return Ok(None);
        };
        Ok(number(entry)?.checked_mul(SECTOR_BYTES))
    };
    let start = start().with_context(|| format!("{} is not a UEFI image", image.display()))?;
    start.with_context(|| format!("{} is not a UEFI image", image.display()))
}
