//! A description of the machine, the same for every boot path.

use rayos_base::boot_inputs::SizedDigest;
use rayos_base::fixed::Text;
use rayos_base::limits::COMMAND_LINE_MAX;
use rayos_boot::handover::UefiHandover;
use rayos_console::screen::FramebufferGeometry;
use rayos_platform::memory::{MemoryMap, MemoryRange};

/// A screen whose memory the firmware has set up.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct FirmwareScreen {
    pub physical: u64,
    pub bytes: u64,
    pub geometry: FramebufferGeometry,
}

#[derive(Clone, Debug)]
pub struct BootDescription {
    /// The boot method: `pvh`, `bios` or `uefi`.
    pub path: &'static str,
    /// The settings of the RAM disk, followed by those of the command line.
    pub settings: Text<COMMAND_LINE_MAX>,
    pub command_line: SizedDigest,
    pub ramdisk: Option<SizedDigest>,
    pub memory: MemoryMap,
    pub acpi_root: Option<u64>,
    /// The address of UEFI's runtime services.
    pub runtime_services: Option<u64>,
    pub screen: Option<FirmwareScreen>,
    pub is_config_signed: bool,
    /// Data from the boot loader other than `rayos.cfg`. It is taken before the loader's memory is freed.
    pub hand_over: Option<UefiHandover<'static>>,
    /// A source of settings that was missing or too long, and the reason.
    pub missing_config: Option<(&'static str, &'static str)>,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
pub enum BootError {
    #[error("the boot loader's start info is invalid")]
    StartInfo,
    #[error("the command line is not valid UTF-8")]
    CommandLine,
    #[error("the boot loader provides no memory map; use QEMU 4 or later")]
    NoMemoryMap,
    #[error("the memory map has more ranges than MEMORY_RANGES_MAX")]
    MemoryMapTooLong,
    #[error("the boot loader did not map physical memory")]
    NoDirectMap,
}

/// The reason why some or all settings were ignored.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum SettingsError {
    NoText,
    TooLong,
}

impl BootDescription {
    pub fn new(path: &'static str) -> Self {
        Self {
            path,
            settings: Text::new(),
            command_line: SizedDigest::of(&[]),
            ramdisk: None,
            memory: MemoryMap::default(),
            acpi_root: None,
            runtime_services: None,
            screen: None,
            is_config_signed: false,
            hand_over: None,
            missing_config: None,
        }
    }

    /// Hashes the settings for measured boot, and merges those of the RAM disk and the command line.
    ///
    /// If both set a key, the command line wins. If the result is too long, the RAM disk's settings are truncated.
    pub fn load_settings(
        &mut self,
        ramdisk: Option<&[u8]>,
        command_line: &str,
    ) -> Result<(), SettingsError> {
        self.command_line = SizedDigest::of_settings(command_line.as_bytes());
        self.ramdisk = ramdisk.map(SizedDigest::of_settings);
        let text = core::str::from_utf8(ramdisk.unwrap_or_default());
        let ramdisk_text = text
            .unwrap_or_default()
            .trim_matches(['\0', rayos_boot::BYTE_ORDER_MARK]);
        let capacity = COMMAND_LINE_MAX.saturating_sub(command_line.len() + 1);
        let retained = &ramdisk_text[..ramdisk_text.floor_char_boundary(capacity)];
        self.settings.set_truncated(retained);
        if !retained.is_empty() && !command_line.is_empty() {
            self.settings.push_truncated("\n");
        }
        self.settings.push_truncated(command_line);
        match text {
            Err(_) => Err(SettingsError::NoText),
            Ok(_) if retained.len() < ramdisk_text.len() || self.settings.is_truncated() => {
                Err(SettingsError::TooLong)
            }
            Ok(_) => Ok(()),
        }
    }

    /// Adds a memory range. Ranges may come in any order, and may overlap.
    pub fn add_memory(&mut self, range: MemoryRange) -> Result<(), BootError> {
        self.memory
            .insert(range)
            .map_err(|_| BootError::MemoryMapTooLong)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use rayos_platform::limits::MEMORY_RANGES_MAX;
    use rayos_platform::memory::RangeKind;

    #[test]
    fn neighbours_of_one_kind_are_joined_and_empty_ranges_left_out() {
        let mut description = BootDescription::new("pvh");
        for (start, end, kind) in [
            (0, 10, RangeKind::Usable),
            (10, 20, RangeKind::Usable),
            (20, 20, RangeKind::Acpi),
            (20, 30, RangeKind::Reserved),
        ] {
            description
                .add_memory(MemoryRange { start, end, kind })
                .unwrap();
        }
        assert_eq!(description.memory.len(), 2);
        assert_eq!(description.memory[0].size_bytes(), 20);
    }

    fn loaded(
        ramdisk: Option<&[u8]>,
        command_line: &str,
    ) -> (BootDescription, Option<SettingsError>) {
        let mut description = BootDescription::new("pvh");
        let error = description.load_settings(ramdisk, command_line).err();
        (description, error)
    }

    #[test]
    fn the_command_line_wins_and_is_measured_separately() {
        let (description, error) = loaded(Some(b"# mine\nkeymap=de\0\0"), "keymap=fr debug=1");
        assert_eq!(error, None);
        assert_eq!(
            description.settings.as_str(),
            "# mine\nkeymap=de\nkeymap=fr debug=1"
        );
        let config = crate::cmdline::Config::parse(&description.settings);
        assert_eq!(config.keymap, rayos_base::input::Keymap::Fr);
        let measured = [Some(description.command_line), description.ramdisk];
        let texts = ["keymap=fr debug=1", "# mine\nkeymap=de\0\0"];
        assert_eq!(
            measured,
            texts.map(|text| Some(SizedDigest::of(text.as_bytes())))
        );
        assert_eq!(loaded(None, "").0.ramdisk, None);
    }

    #[test]
    fn a_comment_at_the_end_of_the_ram_disk_hides_no_word_of_the_command_line() {
        assert_eq!(
            loaded(Some(b"# mine"), "debug=1").0.settings.as_str(),
            "# mine\ndebug=1"
        );
    }

    #[test]
    fn truncation_affects_the_ram_disk_and_not_the_command_line() {
        let long = "ü".repeat(COMMAND_LINE_MAX);
        let (description, error) = loaded(Some(long.as_bytes()), "keymap=de");
        assert_eq!(error, Some(SettingsError::TooLong));
        assert!(
            description.settings.ends_with("ü\nkeymap=de") && !description.settings.is_truncated()
        );
        assert_eq!(description.ramdisk, Some(SizedDigest::of(long.as_bytes())));
        let (description, error) = loaded(None, &"k=v ".repeat(COMMAND_LINE_MAX));
        assert_eq!(error, Some(SettingsError::TooLong));
        assert_eq!(description.settings.len(), COMMAND_LINE_MAX);
    }

    #[test]
    fn a_non_utf8_ram_disk_is_measured_as_is() {
        let (description, error) = loaded(Some(b"token=secret-secret \xff"), "debug=1");
        assert_eq!(error, Some(SettingsError::NoText));
        assert_eq!(description.settings.as_str(), "debug=1");
        assert_eq!(
            description.ramdisk,
            Some(SizedDigest::of(b"token=secret-secret \xff"))
        );
    }

    #[test]
    fn a_map_that_is_too_long_is_an_error() {
        let mut description = BootDescription::new("pvh");
        let range = |index: u64| MemoryRange {
            start: index * 20,
            end: index * 20 + 10,
            kind: RangeKind::Usable,
        };
        for index in 0..MEMORY_RANGES_MAX as u64 {
            description.add_memory(range(index)).unwrap();
        }
        assert_eq!(
            description.add_memory(range(9_999)),
            Err(BootError::MemoryMapTooLong)
        );
    }
}
