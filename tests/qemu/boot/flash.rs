//! `cargo xtask flash` on a real block device: a loop device over a file.

use std::fs;
use std::mem::DropGuard;
use std::path::PathBuf;
use std::process::Command;
use std::time::Duration;

use anyhow::Context;
use xtask::suite::prerequisite::LOOP_DEVICE;
use xtask::workspace::TempDir;
use xtask::{flash, process};

const TOOL_WITHIN: Duration = Duration::from_secs(60);
const IMAGE_BYTES: usize = 3_000_320;
const DEVICE_BYTES: u64 = 16 << 20;

/// A loop device, detached on drop.
struct LoopDevice {
    device: PathBuf,
    scratch: TempDir,
}

impl LoopDevice {
    /// Creates a loop device, or returns the reason why this host cannot.
    fn new() -> anyhow::Result<LoopDevice> {
        LOOP_DEVICE.require()?;
        let scratch = TempDir::new()?;
        let file = scratch.path().join("stick");
        fs::File::create(&file)?.set_len(DEVICE_BYTES)?;
        let device = tool("losetup", &["--find", "--show", &file.to_string_lossy()])?;
        Ok(LoopDevice {
            device: PathBuf::from(device.trim()),
            scratch,
        })
    }

    fn name(&self) -> String {
        self.device
            .file_name()
            .unwrap()
            .to_string_lossy()
            .into_owned()
    }

    /// Writes an image file whose contents differ from sector to sector.
    fn image(&self) -> PathBuf {
        let path = self.scratch.path().join("image");
        let bytes: Vec<u8> = (0..IMAGE_BYTES)
            .map(|index| ((index % 251) ^ (index >> 9)) as u8)
            .collect();
        fs::write(&path, bytes).unwrap();
        path
    }

    fn flash(&self, answer: &str) -> (anyhow::Result<()>, String) {
        let mut screen = Vec::new();
        let result = flash::flash(
            &self.image(),
            &self.device,
            true,
            &mut answer.as_bytes(),
            &mut screen,
        );
        (result, String::from_utf8(screen).unwrap())
    }
}

impl Drop for LoopDevice {
    fn drop(&mut self) {
        // Detaching fails only if the device no longer exists.
        let _ = tool("losetup", &["--detach", &self.device.to_string_lossy()]);
    }
}

fn tool(name: &str, arguments: &[&str]) -> anyhow::Result<String> {
    let program = process::find_program(name).context(format!("{name} is not installed"))?;
    process::checked_output(Command::new(program).args(arguments), TOOL_WITHIN)
}

mod needs_loop_device {
    use super::*;

    #[test]
    fn a_confirmed_image_is_on_the_device_and_what_follows_it_stays() {
        let device = LoopDevice::new().unwrap();
        let (result, screen) = device.flash(&format!("{}\n", device.name()));
        result.unwrap();
        assert!(
            screen.contains("16.7 MB") && screen.contains("writing 100 %"),
            "{screen}"
        );
        assert!(
            screen.contains("comparing 100 %") && screen.contains("reads back as it was written"),
            "{screen}"
        );
        let image = fs::read(device.image()).unwrap();
        let written = fs::read(&device.device).unwrap();
        assert!(
            written[..IMAGE_BYTES] == image,
            "the device holds something else than the image"
        );
        assert!(
            written[IMAGE_BYTES..].iter().all(|byte| *byte == 0),
            "something behind the image was written"
        );
    }

    #[test]
    fn without_the_right_name_nothing_is_written() {
        let device = LoopDevice::new().unwrap();
        let (result, _) = device.flash("yes\n");
        assert!(
            result
                .unwrap_err()
                .to_string()
                .starts_with("nothing was written")
        );
        assert!(
            fs::read(&device.device)
                .unwrap()
                .iter()
                .all(|byte| *byte == 0)
        );
    }

    mod interop {
        use super::*;

        #[test]
        fn a_mounted_device_is_refused() {
            let device = LoopDevice::new().unwrap();
            let node = device.device.to_string_lossy().into_owned();
            let mount_point = device.scratch.path().join("mounted");
            fs::create_dir(&mount_point).unwrap();
            tool("mkfs.ext4", &["-q", &node]).unwrap();
            tool("mount", &[&node, &mount_point.to_string_lossy()]).unwrap();
            // Unmount first: a mounted loop device cannot be detached.
            let mounted = DropGuard::new(mount_point.to_string_lossy(), |path| {
                let _ = tool("umount", &[&path]);
            });
            let message = device
                .flash(&format!("{}\n", device.name()))
                .0
                .unwrap_err()
                .to_string();
            assert!(
                message.contains("is mounted on") && message.contains(&**mounted),
                "{message}"
            );
        }
    }
}
