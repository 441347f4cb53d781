//! Finds the partitions of a disk, and unlocks it.

use rayos_base::time::Instant;
use rayos_block::IoCompletion;
use rayos_partition::keys::{DiskKeys, KeySlots, RecoveryKey};
use rayos_partition::{DiskContents, DiskLayout, DiskLayouts, DiskState};

use super::device::{Buffers, Device, Engine};
use crate::Result;

/// The sectors in the logical blocks of disks. An image does not say which its disk had.
const BLOCK_SECTORS: [u64; 2] = [1, 8];
const SETTING_PREFIX: &str = "disk-key=";

impl Engine for DiskLayouts {
    fn step(&mut self, device: &mut Device) {
        self.step(device.now, device);
    }

    fn on_done(&mut self, done: IoCompletion, device: &mut Device) {
        self.on_done(device.now, done, device);
    }

    /// An unreadable disk is not probed again.
    fn next_deadline(&self) -> Option<Instant> {
        None
    }
}

/// Returns the layout, and gives `device` its cipher. `keys` is the text of the user's key files.
pub(super) fn open(device: &mut Device, keys: &str) -> Result<DiskLayout> {
    let mut layouts = DiskLayouts::new(0, &mut Buffers);
    let layout = find_layout(&mut layouts, device, keys);
    device.cipher = layouts.take_cipher_change().and_then(|(_, cipher)| cipher);
    layouts.into_buffer().into_iter().for_each(Buffers::release);
    layout
}

fn find_layout(layouts: &mut DiskLayouts, device: &mut Device, keys: &str) -> Result<DiskLayout> {
    let mut first_contents = None;
    for block_sectors in BLOCK_SECTORS {
        device.block_sectors = block_sectors;
        let mut contents = probe(layouts, device)?;
        if let DiskContents::Locked { .. } = contents {
            layouts.unlock(open_slots(&layouts.locked_slots()?, keys)?)?;
            contents = probe(layouts, device)?;
        }
        match contents {
            DiskContents::Ours { layout, .. } => return Ok(layout),
            DiskContents::OtherVersion { error, .. } => {
                let advice = "use the rayos-recover of the release that the node ran";
                return Err(format!("the disk has {error}; {advice}").into());
            }
            _ => first_contents.get_or_insert(contents),
        };
    }

    let advice = "name the whole disk, and convert a qcow2 image to raw";
    let text = match first_contents {
        Some(DiskContents::Damaged(error)) => {
            format!("the partition table is damaged, or the image is cut short ({error})")
        }
        Some(DiskContents::Unreadable(error)) => {
            format!("cannot read the partition table: {error}")
        }
        Some(DiskContents::Foreign { what } | DiskContents::Unpartitioned { what }) => {
            format!("this is not the disk of a node: it holds {what}; {advice}")
        }
        _ => "this is not the disk of a node: it has no partition table".into(),
    };
    Err(text.into())
}

fn probe(layouts: &mut DiskLayouts, device: &mut Device) -> Result<DiskContents> {
    layouts.reprobe(0);
    device.run(layouts, |it| match it.state(0) {
        DiskState::Known(contents) => Some(contents),
        _ => None,
    })
}

/// Tries each key in `text`. Other words are ignored, so that a saved answer or a file of settings is valid.
fn open_slots(slots: &[KeySlots], text: &str) -> Result<DiskKeys> {
    let open = |slots: &KeySlots, word: &str| match RecoveryKey::parse(word) {
        Some(key) => slots.open(&slots.recovery, &key.0),
        None => {
            let secret = word.strip_prefix(SETTING_PREFIX)?;
            slots.open(slots.setting.as_ref()?, secret.as_bytes())
        }
    };
    let mut words = text.split_whitespace();
    if let Some(keys) = words.find_map(|word| slots.iter().find_map(|it| open(it, word))) {
        return Ok(keys);
    }

    if text.contains(SETTING_PREFIX) {
        return Err("wrong key for this disk".into());
    }
    let prefix = RecoveryKey::PREFIX;
    Err(format!("the disk is encrypted; add --key with a file that has {prefix}...").into())
}
