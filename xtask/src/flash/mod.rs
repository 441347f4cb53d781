//! `flash`: writes a boot image to a USB stick, after several safety checks.

mod copy;
mod describe;
mod device;

use std::fs;
use std::io::{self, BufRead, Write};
use std::path::{Path, PathBuf};
use std::process::ExitCode;

use anyhow::{Context, bail};

pub use self::device::{BlockDeviceKind, Device, DeviceUse};
use crate::outcome::{Outcome, UserError};
use crate::{doctor, image, workspace};

/// Write a boot image to a USB stick
#[derive(clap::Args, Debug)]
pub struct Options {
    /// Device of the stick, such as /dev/sdb
    device: PathBuf,

    /// Firmware of the PC; most PCs of the last ten years have uefi
    #[arg(long, value_enum, default_value = "uefi")]
    boot: image::Firmware,

    #[command(flatten)]
    contents: image::ContentOptions,

    /// Allow loop devices, for testing
    #[arg(long)]
    allow_loop: bool,
}

pub fn command(options: &Options) -> anyhow::Result<ExitCode> {
    // Reject an unsuitable device before building the image.
    check(&options.device, 0, options.allow_loop)?;
    if options.contents.sign.is_some() && options.boot == image::Firmware::Bios {
        anyhow::bail!(UserError(
            "a BIOS has no Secure Boot; omit --sign or --boot bios".into()
        ));
    }
    doctor::ensure_installed(&options.contents.purposes())?;
    let image = options
        .contents
        .build()?
        .write_disk(options.boot, &workspace::target_dir())?;
    flash(
        &image,
        &options.device,
        options.allow_loop,
        &mut io::stdin().lock(),
        &mut io::stderr(),
    )?;
    Ok(Outcome::Success.into())
}

/// Asks for confirmation, then writes and verifies the image. `answers` and `screen` are the user's input and output.
pub fn flash(
    image: &Path,
    device: &Path,
    loop_is_allowed: bool,
    answers: &mut dyn BufRead,
    screen: &mut dyn Write,
) -> anyhow::Result<()> {
    let size = fs::metadata(image)
        .with_context(|| format!("cannot read {}", image.display()))?
        .len();
    let device = check(device, size, loop_is_allowed)?;
    confirm(&device, answers, screen)?;

    let mut shown_percent = None;
    let mut progress = |step: &'static str, bytes: u64| {
        let percent = bytes * 100 / size.max(1);
        if shown_percent.replace((step, percent)) != Some((step, percent)) {
            // Keep writing even if the terminal is gone.
            let _ = write!(screen, "\r{step} {percent:3} %   ");
            let _ = screen.flush();
        }
    };
    copy::write(image, &device.path, |bytes| progress("writing", bytes))?;
    copy::compare(image, &device.path, |bytes| progress("comparing", bytes))?;

    writeln!(
        screen,
        "\rdone: {} holds RayOS, and reads back as it was written.\n\
         To change its settings, unplug it, plug it in again and edit rayos.cfg on the partition RAYOS.\n\
         To boot it, choose the stick in the PC's boot menu (often F12, F11 or Esc).\n\
         Secure Boot must be off, unless the image is signed and its certificate is enrolled.",
        device.name()
    )?;
    Ok(())
}

/// Returns the device if it may be overwritten.
fn check(path: &Path, needed_bytes: u64, loop_is_allowed: bool) -> anyhow::Result<Device> {
    let device = describe::describe(path)?;
    match device.rejection_reason(needed_bytes, loop_is_allowed) {
        Some(rejection) => Err(UserError(rejection).into()),
        None => Ok(device),
    }
}

/// Shows the device and asks the user to type its name, to prevent accidents.
fn confirm(
    device: &Device,
    answers: &mut dyn BufRead,
    screen: &mut dyn Write,
) -> anyhow::Result<()> {
    let name = device.name();
    let model = device.model.as_deref().unwrap_or("model unknown");
    write!(
        screen,
        "{}: {model}, {}\nEverything on it will be lost. Type {name} to continue: ",
        device.path.display(),
        readable_size(device.size_bytes)
    )?;
    screen.flush()?;
    let mut line = String::new();
    answers
        .read_line(&mut line)
        .context("cannot read the answer")?;
    if line.trim() != name {
        bail!(UserError(format!(
            "nothing was written: the answer was not {name}"
        )));
    }
    Ok(())
}

/// Formats a size in decimal units, as printed on USB sticks.
fn readable_size(bytes: u64) -> String {
    let (unit, name) = match bytes {
        1_000_000_000.. => (1_000_000_000, "GB"),
        _ => (1_000_000, "MB"),
    };
    format!("{}.{} {name}", bytes / unit, bytes % unit * 10 / unit)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn device() -> Device {
        Device {
            path: PathBuf::from("/dev/sdq"),
            size_bytes: 31_457_280_000,
            ..device::tests::fake_usb_stick()
        }
    }

    fn answer(text: &str) -> (anyhow::Result<()>, String) {
        let mut screen = Vec::new();
        let result = confirm(&device(), &mut text.as_bytes(), &mut screen);
        (result, String::from_utf8(screen).unwrap())
    }

    #[test]
    fn model_and_size_are_shown_before_the_name_is_asked_for() {
        let (result, screen) = answer("sdq\n");
        assert!(result.is_ok());
        assert!(
            screen.starts_with("/dev/sdq: Kingston DataTraveler, 31.4 GB\n"),
            "{screen}"
        );
    }

    #[test]
    fn anything_but_the_name_writes_nothing() {
        for text in ["", "\n", "y\n", "yes\n", "sdb\n", "/dev/sdq1\n"] {
            let error = answer(text).0.unwrap_err();
            assert!(
                error.is::<UserError>() && error.to_string().starts_with("nothing was written"),
                "{error}"
            );
        }
    }
}
