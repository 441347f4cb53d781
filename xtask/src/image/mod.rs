//! `image`: creates disk images, a CD image, and the files for network boot.

mod build;
mod bundle;
pub mod config;
mod disk;
pub mod secure_boot;
pub mod update;

use std::fs;
use std::hash::{DefaultHasher, Hash, Hasher};
use std::path::{Path, PathBuf};
use std::process::{Command, ExitCode};
use std::time::Duration;

use anyhow::{Context, Result};
use rayos_boot::{BundledFile, CONFIG_FILE, KERNEL_FILE, REPORT_FILE};

pub use self::build::{build_loaders, stripped_kernel};
pub use self::bundle::Bundle;
pub(crate) use self::bundle::BundleOptions;

use self::disk::Node;
use crate::doctor::{self, Purpose};
use crate::kernel::{self, BuildProfile};
use crate::outcome::{Outcome, UserError};
use crate::workspace::TempDir;
use crate::{compile, process, support_file, workspace};

const TOOL_TIMEOUT: Duration = Duration::from_secs(120);
const UEFI_LOADER_FILE: &str = "bootx64.efi";
/// The date of a CD, in Unix time. It is fixed so that images are reproducible.
const JANUARY_1_1980: &str = "315532800";

/// Create disk images for BIOS and UEFI machines
#[derive(clap::Args, Debug)]
pub struct Options {
    #[command(flatten)]
    contents: ContentOptions,

    /// Create target/rayos.iso instead, for virtual machines and the remote consoles of servers
    #[arg(long, group = "format")]
    iso: bool,

    /// Create target/rayos-pxe instead, the directory of a TFTP server for UEFI network boot
    #[arg(long, group = "format")]
    pxe: bool,

    /// Create target/rayos.qcow2 instead, for libvirt, KubeVirt and others that use cloud-init
    #[arg(long, group = "format", conflicts_with = "sign")]
    qcow2: bool,
}

// What `image` and `flash` put into an image.
#[derive(clap::Args, Clone, Debug)]
pub struct ContentOptions {
    /// Settings for rayos.cfg, as in 'keymap=de log=debug'
    #[arg(long, value_name = "SETTINGS", default_value = "")]
    cmdline: String,

    /// Sign for Secure Boot with this PEM file of an RSA key and its certificate; it is created if it does not exist
    #[arg(long, value_name = "KEY")]
    pub sign: Option<PathBuf>,

    #[command(flatten)]
    update_key: update::KeyOption,

    #[command(flatten)]
    bundle: BundleOptions,
}

impl ContentOptions {
    /// What `build` needs tools for.
    pub fn purposes(&self) -> Vec<Purpose> {
        let mut purposes = self.bundle.purposes();
        if self.sign.is_some() {
            purposes.push(Purpose::Signing);
        }
        purposes
    }

    pub fn build(&self) -> Result<BootFiles> {
        // A bad key should be noticed before minutes of compiling.
        let key = self
            .sign
            .as_deref()
            .map(secure_boot::Key::open_or_create)
            .transpose()?;
        let settings = self.update_key.add_to(&self.cmdline)?;
        let kernel = kernel::ensure_built(BuildProfile::Release)?;
        let mut files = BootFiles::with_bundle(&kernel, &settings, self.bundle.build()?)?;
        if let Some(key) = key {
            key.sign(&mut files)?;
        }
        Ok(files)
    }
}

pub fn command(options: &Options) -> Result<ExitCode> {
    let mut contents = options.contents.clone();
    let target = workspace::target_dir();
    // The kernel cannot read files from these media.
    if options.iso || options.pxe {
        contents.bundle.no_compiler = true;
        contents.bundle.no_linux = true;
    }

    let mut purposes = contents.purposes();
    if options.iso {
        purposes.push(Purpose::Iso);
    }
    if options.qcow2 {
        purposes.push(Purpose::Qcow2);
    }
    doctor::ensure_installed(&purposes)?;

    let outputs = if options.qcow2 {
        let file = target.join("rayos.qcow2");
        build_qcow2(contents.build()?, &file)?;
        vec![file]
    } else if options.iso {
        vec![contents.build()?.write_iso(&target)?]
    } else if options.pxe {
        vec![contents.build()?.write_pxe(&target)?]
    } else {
        let files = contents.build()?;
        vec![
            files.write_disk(Firmware::Bios, &target)?,
            files.write_disk(Firmware::Uefi, &target)?,
        ]
    };

    outputs.iter().for_each(|it| println!("{}", it.display()));
    Ok(Outcome::Success.into())
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub enum Firmware {
    Bios,
    Uefi,
}

/// What every kind of image is made of. Each `write_` method returns the path of what it created in `directory`.
#[derive(Clone)]
pub struct BootFiles {
    pub kernel: Vec<u8>,
    pub config: String,
    pub uefi_loader: Vec<u8>,
    bios_loader: Vec<u8>,
    /// The certificate of a signed loader, in the DER form that firmware enrols.
    certificate: Option<Vec<u8>>,
    pub bundle: Bundle,
    vm_bios: Option<Vec<u8>>,
}

impl BootFiles {
    pub fn new(kernel: &Path, settings: &str) -> Result<Self> {
        let loaders = build_loaders()?;
        let mut kernel = stripped_kernel(kernel)?;
        kernel.extend(rayos_boot::checksum::trailer(&kernel));
        Ok(Self {
            kernel,
            config: config::with_command_line(settings),
            uefi_loader: loaders.uefi,
            bios_loader: loaders.bios,
            certificate: None,
            bundle: Bundle::default(),
            vm_bios: None,
        })
    }

    /// Like `new`, with the bundle and, if the host has it, the BIOS of virtual machines.
    pub(crate) fn with_bundle(kernel: &Path, settings: &str, bundle: Bundle) -> Result<Self> {
        let mut files = Self::new(kernel, settings)?;
        files.add_bundle(bundle);
        if let Some(path) = support_file::find_bios() {
            files.vm_bios = Some(fs::read(path)?);
        }
        Ok(files)
    }

    /// Adds the files, and their digests to the settings, which Secure Boot covers.
    pub fn add_bundle(&mut self, bundle: Bundle) {
        if let Some(file) = &bundle.compiler {
            self.add_default(&compile::trust_setting("compiler", file));
        }
        if let Some(file) = &bundle.linux_runtime {
            self.add_default(&compile::trust_setting("linux-runtime", file));
        }
        self.bundle = bundle;
    }

    /// Adds a setting before those of the user, which override it.
    fn add_default(&mut self, setting: &str) {
        self.config
            .insert_str(config::DEFAULT.len(), &format!("{setting}\n"));
    }

    fn volume(&self) -> Vec<u8> {
        // UEFI looks here if it has no boot entry (UEFI 2.10, 3.5.1.1).
        let boot = [Node::File(UEFI_LOADER_FILE, &self.uefi_loader)];
        let efi = [Node::Directory("boot", &boot)];
        let mut root = vec![
            Node::Directory("efi", &efi),
            Node::File(CONFIG_FILE, self.config.as_bytes()),
            // The kernel overwrites these files in place, so they cannot grow.
            Node::File(REPORT_FILE, &[b'\n'; 32 << 10]),
            Node::File("boot.log", &[b'\n'; 64 << 10]),
            Node::File(KERNEL_FILE, &self.kernel),
        ];
        for (name, contents) in [
            ("rayos.cer", &self.certificate),
            (BundledFile::Compiler.name(), &self.bundle.compiler),
            (BundledFile::LinuxRuntime.name(), &self.bundle.linux_runtime),
            (support_file::BIOS, &self.vm_bios),
        ] {
            root.extend(contents.as_deref().map(|it| Node::File(name, it)));
        }
        disk::fat_volume(&root)
    }

    pub fn write_disk(&self, firmware: Firmware, directory: &Path) -> Result<PathBuf> {
        let volume = self.volume();
        match firmware {
            Firmware::Bios => write(
                directory,
                "rayos-bios.img",
                &disk::with_mbr(&self.bios_loader, &volume),
            ),
            Firmware::Uefi => write(directory, "rayos-uefi.img", &disk::with_gpt(&volume)?),
        }
    }

    /// Writes a CD with El Torito entries for BIOS and UEFI. Both loaders use the FAT volume that is appended to it.
    ///
    /// An entry cannot state a size above 32 MiB, so UEFI takes the volume to end with the ISO 9660 file system.
    /// `-partition_offset` makes that file system cover the appended volume.
    pub fn write_iso(&self, directory: &Path) -> Result<PathBuf> {
        let scratch = TempDir::new()?;
        let file = directory.join("rayos.iso");
        write(&scratch.path().join("cd"), "loader.bin", &self.bios_loader)?;
        write(scratch.path(), "volume", &self.volume())?;
        let mut xorriso = tool(
            "xorriso -as mkisofs -V RAYOS -partition_offset 16 -append_partition 2 0xef volume \
             -r --set_all_file_dates 1980010100000000 \
             -b loader.bin -no-emul-boot -boot-load-size 4 -boot-info-table \
             -eltorito-alt-boot -e --interval:appended_partition_2:all:: -no-emul-boot cd -o",
        )?;
        xorriso.env("SOURCE_DATE_EPOCH", JANUARY_1_1980);
        process::checked_output(xorriso.arg(&file).current_dir(scratch.path()), TOOL_TIMEOUT)?;
        Ok(file)
    }

    pub fn write_pxe(&self, directory: &Path) -> Result<PathBuf> {
        let directory = directory.join("rayos-pxe");
        write(&directory, UEFI_LOADER_FILE, &self.uefi_loader)?;
        write(&directory, CONFIG_FILE, self.config.as_bytes())?;
        write(&directory, KERNEL_FILE, &self.kernel)?;
        Ok(directory)
    }
}

/// Builds a disk image for QEMU. Each kernel and configuration has its own directory, so that concurrent tests do not
/// boot each other's images.
pub fn build_for_boot(firmware: Firmware, kernel: &Path, settings: &str) -> Result<PathBuf> {
    let mut hasher = DefaultHasher::new();
    (kernel, settings).hash(&mut hasher);
    let directory = workspace::cache_root().join(format!("images/{:016x}", hasher.finish()));
    BootFiles::new(kernel, settings)?.write_disk(firmware, &directory)
}

/// Builds a BIOS image for cloud use. The image reads its settings from a NoCloud disk and runs a guest agent.
pub fn build_qcow2(mut files: BootFiles, file: &Path) -> Result<()> {
    let mut convert = tool("qemu-img convert -c -f raw -O qcow2")?;
    files.add_default("agent=on");
    files.add_default("cloud=nocloud");
    let scratch = TempDir::new()?;
    let raw = files.write_disk(Firmware::Bios, scratch.path())?;
    process::checked_output(convert.arg(raw).arg(file), TOOL_TIMEOUT).map(drop)
}

/// Replaces a file by renaming, so that a running machine keeps the old one.
fn write(directory: &Path, name: &str, bytes: &[u8]) -> Result<PathBuf> {
    let file = directory.join(name);
    let staging = directory.join(format!(".{name}.{:08x}", fastrand::u32(..)));
    fs::create_dir_all(directory)
        .and_then(|()| fs::write(&staging, bytes))
        .and_then(|()| fs::rename(&staging, &file))
        .with_context(|| format!("cannot write {}", file.display()))?;
    Ok(file)
}

/// A command from a program's name and its fixed arguments.
fn tool(line: &str) -> Result<Command> {
    let mut words = line.split_whitespace();
    let name = words.next().unwrap_or_default();
    let advice = "`cargo xtask doctor --install` installs it";
    let program = process::find_program(name)
        .ok_or_else(|| UserError(format!("{name} is missing; {advice}")))?;
    let mut command = Command::new(program);
    command.args(words);
    Ok(command)
}
