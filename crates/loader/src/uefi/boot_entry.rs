//! Gives an installed disk its entry in the firmware's boot menu (UEFI 2.10, 3.1).
//!
//! The loader does this, like shim's fallback, so that the kernel never runs firmware code. A machine has one entry. It
//! is put first when it is created, so an order that the owner chooses later stays.

use crate::source::Source;
use crate::{find_map, open, print};
use heapless::Vec;
use rayos_boot::{Firmware, SettingsState};
use uefi::proto::device_path::{DevicePath, DeviceSubType, DeviceType};
use uefi::proto::media::fs::SimpleFileSystem;
use uefi::proto::tcg::v2::Tcg;
use uefi::runtime::{self, ResetType, VariableAttributes, VariableVendor};
use uefi::{CStr16, Handle, Status, cstr16};

const DESCRIPTION: &CStr16 = cstr16!("RayOS");
const LOADER_PATH: &CStr16 = cstr16!("\\EFI\\BOOT\\BOOTX64.EFI");
const LOAD_OPTION_ACTIVE: u32 = 1;
/// The description follows `Attributes` and `FilePathListLength`.
const DESCRIPTION_AT: usize = 6;
/// Only lower numbers are searched and assigned.
const NUMBERS: u16 = 256;
const VARIABLE_BYTES_MAX: usize = 1024;
/// Where `install` puts the boot partition. On a stick it begins earlier.
const PARTITION_OFFSET: u64 = 1 << 20;
/// Holds the partition's GUID once the loader has restarted the machine for it.
const RESTARTED_OFFSET: u64 = SettingsState::SECTOR * 512 - 4096;

type Variable = Vec<u8, VARIABLE_BYTES_MAX>;

/// The boot partition of an installed disk.
struct Installation {
    source: Source,
    guid: [u8; 16],
    /// The data of its hard drive node, which finds it on any port (3.1.2).
    node: [u8; 38],
}

impl Installation {
    fn on(device: Handle) -> Option<Self> {
        let path = open::<DevicePath>(device)?;
        let node = path.node_iter().last()?;
        if node.full_type() != (DeviceType::MEDIA, DeviceSubType::MEDIA_HARD_DRIVE) {
            return None;
        }
        let node: [u8; 38] = node.data().try_into().ok()?;
        drop(path);
        let mut source = Source::on(device);
        let sector_bytes = source.sector_bytes()?;
        // The first entry of the partition table (5.3.3).
        let entry = &mut [0; 128];
        source.read_disk(2 * sector_bytes, entry).ok()?;
        let guid = *entry[16..].first_chunk()?;
        let first = u64::from_le_bytes(*entry[32..].first_chunk()?);
        let is_named = entry[56..].starts_with(cstr16!("RayOS boot").as_bytes());
        let is_installed = is_named && first.checked_mul(sector_bytes) == Some(PARTITION_OFFSET);
        (is_installed && contains(&node, &guid)).then_some(Self { source, guid, node })
    }

    /// Finds none if there are several, because only the owner knows which should boot.
    fn find_only() -> Option<Self> {
        let first = find_map::<SimpleFileSystem, _>(Self::on)?;
        let other = find_map::<SimpleFileSystem, _>(|device| {
            Self::on(device).filter(|it| it.guid != first.guid)
        });
        other.is_none().then_some(first)
    }

    fn load_option(&self) -> Result<Variable, Status> {
        let mut path = Variable::new();
        for (kind, subtype, data) in [
            (
                DeviceType::MEDIA,
                DeviceSubType::MEDIA_HARD_DRIVE,
                &self.node[..],
            ),
            (
                DeviceType::MEDIA,
                DeviceSubType::MEDIA_FILE_PATH,
                LOADER_PATH.as_bytes(),
            ),
            (DeviceType::END, DeviceSubType::END_ENTIRE, &[]),
        ] {
            let length = 4 + data.len() as u16;
            append(
                &mut path,
                &[&[kind.0, subtype.0], &length.to_le_bytes(), data],
            )?;
        }
        let attributes = LOAD_OPTION_ACTIVE.to_le_bytes();
        let path_length = (path.len() as u16).to_le_bytes();
        let mut option = Variable::new();
        append(
            &mut option,
            &[&attributes, &path_length, DESCRIPTION.as_bytes(), &path],
        )?;
        Ok(option)
    }

    /// Creates the entry, or overwrites that of an earlier installation. Returns whether it had to.
    fn maybe_create_entry(&self) -> Result<bool, Status> {
        let old_order = get("BootOrder")?;
        let (old_order, _) = old_order.as_chunks::<2>();
        let (number, option) = find_entry()?;
        let listed = number.to_le_bytes();
        // Some firmware rewrites the path, so only the GUID is compared.
        if contains(&option, &self.guid) && old_order.contains(&listed) {
            return Ok(false);
        }
        let mut order = Variable::from(listed);
        for other in old_order.iter().filter(|it| **it != listed) {
            append(&mut order, &[other])?;
        }
        // The entry is written last, so that the next boot repeats both after a power cut.
        set("BootOrder", &order)?;
        set(&entry_name(number), &self.load_option()?)?;
        Ok(true)
    }

    /// Restarts only once for each installation, because some firmware drops entries.
    fn restart_once(&mut self) {
        let mut marker = [0; 16];
        if self.source.read_disk(RESTARTED_OFFSET, &mut marker).is_ok()
            && marker != self.guid
            && self.source.write_disk(RESTARTED_OFFSET, &self.guid).is_ok()
        {
            print(format_args!("restarting to use it"));
            runtime::reset(ResetType::COLD, Status::SUCCESS, None);
        }
    }
}

/// Ensures the entry of the disk that the loader came from or, on a stick, of the only installed disk.
pub fn ensure(source: &Source) {
    let Some(mut installation) = Installation::on(source.device).or_else(Installation::find_only)
    else {
        return;
    };
    // The firmware measures each entry that it has tried in vain, which would keep a sealed disk locked.
    let needs_restart = installation.source.device == source.device
        && find_map::<Tcg, _>(Some).is_some()
        && is_first_choice() == Ok(false);
    match installation.maybe_create_entry() {
        Ok(false) => {}
        Ok(true) => {
            print(format_args!("created the boot entry {DESCRIPTION}"));
            if needs_restart {
                installation.restart_once();
            }
        }
        Err(status) => print(format_args!("cannot create a boot entry: {status}")),
    }
}

fn is_first_choice() -> Result<bool, Status> {
    Ok(get("BootOrder")?.starts_with(&get("BootCurrent")?))
}

/// Returns the number and the contents of RayOS's entry, or else of an unused one.
fn find_entry() -> Result<(u16, Variable), Status> {
    let mut unused = None;
    for number in 0..NUMBERS {
        // An entry that cannot be read is neither ours nor unused.
        let Ok(option) = get(&entry_name(number)) else {
            continue;
        };
        let description = option.get(DESCRIPTION_AT..).unwrap_or_default();
        if description.starts_with(DESCRIPTION.as_bytes()) {
            return Ok((number, option));
        }
        if option.is_empty() {
            unused.get_or_insert((number, option));
        }
    }
    unused.ok_or(Status::OUT_OF_RESOURCES)
}

fn entry_name(number: u16) -> heapless::String<8> {
    heapless::format!("Boot{number:04X}").unwrap_or_default()
}

fn contains(bytes: &[u8], guid: &[u8; 16]) -> bool {
    bytes.windows(guid.len()).any(|it| it == guid)
}

fn append(variable: &mut Variable, parts: &[&[u8]]) -> Result<(), Status> {
    let appended = parts
        .iter()
        .try_for_each(|it| variable.extend_from_slice(it));
    appended.or(Err(Status::BUFFER_TOO_SMALL))
}

/// A variable that does not exist is empty.
fn get(name: &str) -> Result<Variable, Status> {
    let buffer = &mut [0; 16];
    let name = CStr16::from_str_with_buf(name, buffer).or(Err(Status::INVALID_PARAMETER))?;
    match runtime::get_variable(
        name,
        &VariableVendor::GLOBAL_VARIABLE,
        &mut [0; VARIABLE_BYTES_MAX],
    ) {
        Ok((value, _)) => Ok(value.iter().copied().collect()),
        Err(error) if error.status() == Status::NOT_FOUND => Ok(Variable::new()),
        Err(error) => Err(error.status()),
    }
}

fn set(name: &str, value: &[u8]) -> Result<(), Status> {
    let buffer = &mut [0; 16];
    let name = CStr16::from_str_with_buf(name, buffer).or(Err(Status::INVALID_PARAMETER))?;
    let attributes = VariableAttributes::NON_VOLATILE
        | VariableAttributes::BOOTSERVICE_ACCESS
        | VariableAttributes::RUNTIME_ACCESS;
    runtime::set_variable(name, &VariableVendor::GLOBAL_VARIABLE, attributes, value)
        .map_err(|it| it.status())
}
