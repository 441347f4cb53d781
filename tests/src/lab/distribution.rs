//! The files that an owner gets: the stick, the update and `rayos-move`.
//!
//! The stick gets one setting, `shell=framed`, so that tests can tell a command's answer from other output.

use std::path::{Path, PathBuf};
use std::{env, fs};

use anyhow::{Context, Result, ensure};
use xtask::image::{BootFiles, Bundle, Firmware, update};
use xtask::qemu::{Boot, QemuConfig};
use xtask::release::{self, UpdateKey};
use xtask::{container_runtime, kernel, workspace};

use crate::boot_partition;

const RELEASE_VARIABLE: &str = "RAYOS_RELEASE";
const STICK_FILE: &str = "rayos-uefi.img";
const CONFIG_FILE: &str = "rayos.cfg";
const UPDATE_FILE: &str = "rayos.update";
const MOVE_FILE: &str = "rayos-move";
const FRAMED_SHELL: &str = "\nshell=framed\n";
const UPDATE_KEY: [u8; 32] = [7; 32];

pub enum Distribution {
    /// Built from this checkout.
    Checkout(BootFiles),
    /// The directory that `cargo xtask release` has written.
    Release(PathBuf),
}

impl Distribution {
    /// Takes the release that `RAYOS_RELEASE` names, or else builds the stick of one.
    pub fn for_linux_containers() -> Result<Self> {
        match env::var_os(RELEASE_VARIABLE) {
            Some(directory) => Self::open_release(workspace::root().join(directory)),
            None => Self::build(),
        }
    }

    /// A missing file must not end a test only after an hour.
    fn open_release(directory: PathBuf) -> Result<Self> {
        for name in [STICK_FILE, CONFIG_FILE, UPDATE_FILE, MOVE_FILE] {
            let file = directory.join(name);
            ensure!(file.exists(), "the release lacks {}", file.display());
        }
        Ok(Self::Release(directory))
    }

    /// Leaves out the compiler for WebAssembly.
    fn build() -> Result<Self> {
        let kernel = kernel::ensure_built(QemuConfig::new(Boot::Uefi).build)?;
        let bundle = Bundle {
            compiler: None,
            linux_runtime: Some(fs::read(container_runtime::build()?)?),
        };
        let files = release::stick(&kernel, &bundle, &UpdateKey::Secret(UPDATE_KEY))?;
        Ok(Self::Checkout(files))
    }

    /// Writes the stick's image into `scratch`, and returns its path.
    pub(super) fn write_stick(&self, scratch: &Path) -> Result<PathBuf> {
        match self {
            Self::Checkout(files) => {
                let mut files = files.clone();
                files.config.push_str(FRAMED_SHELL);
                files.write_disk(Firmware::Uefi, scratch)
            }
            Self::Release(directory) => {
                let image = scratch.join(STICK_FILE);
                fs::copy(directory.join(STICK_FILE), &image)?;

                let mut config = fs::read_to_string(directory.join(CONFIG_FILE))?;
                config.push_str(FRAMED_SHELL);
                boot_partition::replace_config(&image, Firmware::Uefi, &config)?;
                Ok(image)
            }
        }
    }

    /// Returns an update to the stick's own files, for the PCs of `for_linux_containers`.
    ///
    /// A release has only one update, so it ignores `name`. A node that has that update does not reboot for it again.
    pub fn update_package(&self, name: &str) -> Result<Vec<u8>> {
        match self {
            Self::Checkout(files) => {
                update::sign_package(&files.kernel, &files.bundle, name, &UPDATE_KEY)
            }
            Self::Release(directory) => fs::read(directory.join(UPDATE_FILE)).context(UPDATE_FILE),
        }
    }

    pub fn move_script(&self) -> PathBuf {
        match self {
            Self::Checkout(_) => workspace::root().join("xtask/release").join(MOVE_FILE),
            Self::Release(directory) => directory.join(MOVE_FILE),
        }
    }
}
