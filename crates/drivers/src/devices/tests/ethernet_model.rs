//! A model of a USB Ethernet adapter that receives what it sends.

use super::bus::Bus;
use std::collections::VecDeque;

pub(crate) const ECM: &[u8] = &descriptors(6);
pub(crate) const NCM: &[u8] = &descriptors(13);
/// Test-only registers. While they are not 0, the adapter has no link, or takes no frames despite a link.
pub(crate) const NO_CABLE: usize = 0x3004;
pub(crate) const JAMMED: usize = 0x3008;

/// Control interface 2 with its union and Ethernet descriptors, and the two settings of data interface 3.
const fn descriptors(subclass: u8) -> [u8; 66] {
    [
        9, 4, 2, 0, 1, 2, subclass, 0, 0, 5, 0x24, 6, 2, 3, 13, 0x24, 15, 3, 0, 0, 0, 0, 0xea, 5,
        0, 0, 0, 7, 5, 0x81, 3, 16, 0, 8, 9, 4, 3, 0, 0, 10, 0, 0, 0, 9, 4, 3, 1, 2, 10, 0, 0, 0,
        7, 5, 0x82, 2, 64, 0, 0, 7, 5, 2, 2, 64, 0, 0,
    ]
}

#[derive(Default)]
pub(crate) struct Adapter {
    /// How many of the requests that start the adapter have come, in their order.
    requests: usize,
    announced_link: Option<bool>,
    /// The packets since the last short one.
    partial: Vec<u8>,
    looped: VecDeque<Vec<u8>>,
}

/// Encodes 16-bit fields.
fn words(words: &[usize]) -> Vec<u8> {
    words
        .iter()
        .flat_map(|it| (*it as u16).to_le_bytes())
        .collect()
}

impl Adapter {
    /// Answers the requests in which an adapter differs from other devices. Its first configuration is the vendor's.
    pub(crate) fn response(setup: &[u8; 8]) -> Option<Vec<u8>> {
        Some(match setup {
            [0x80, 6, _, 1, ..] => vec![18, 1, 0, 2, 0, 0, 0, 8, 1, 0, 2, 0, 0, 0, 0, 0, 0, 2],
            [0x80, 6, 0, 2, ..] => vec![9, 2, 18, 0, 1, 7, 0, 0, 0, 9, 4, 0, 0, 0, 255, 255, 0, 0],
            [0x80, 6, 3, 3, ..] => [vec![26, 3], words(&b"02A0b0000001".map(usize::from))].concat(),
            [0xa1, 0x80, 0, 0, 2, ..] => {
                words(&[28, 1, 4096, 0, 4, 0, 4, 0, 2048, 0, 32, 6, 16, 3])
            }
            _ => return None,
        })
    }

    pub(crate) fn on_setup(&mut self, setup: [u8; 8]) {
        match (self.requests, setup) {
            (0, [0, 9, 1, ..]) | (1, [1, 11, 1, 0, 3, ..]) | (2, [0x21, 0x43, 15, 0, 2, ..]) => {
                self.requests += 1
            }
            _ => {}
        }
    }

    /// Runs a transfer on the endpoint with this context index. Returns its residue, or `None` for a NAK.
    pub(crate) fn transfer(
        &mut self,
        bus: &mut Bus,
        is_ncm: bool,
        index: u64,
        (address, bytes): (u64, u64),
    ) -> Option<u32> {
        let has_link = bus.get(NO_CABLE) == 0;
        let data = match index {
            _ if self.requests < 3 => return None,
            3 if self.announced_link.replace(has_link) != Some(has_link) => {
                words(&[0xa1, has_link.into(), 2, 0])
            }
            4 if has_link && bus.get(JAMMED) == 0 => {
                self.partial.extend(bus.read(address, bytes as usize));
                if bytes == 0 || !bytes.is_multiple_of(64) {
                    let sent = std::mem::take(&mut self.partial);
                    self.looped
                        .extend(if is_ncm { repack(&sent) } else { Some(sent) });
                }
                return Some(0);
            }
            5 => self.looped.pop_front()?,
            _ => return None,
        };
        let residue = bytes.checked_sub(data.len() as u64)?;
        bus.write(address, &data);
        Some(residue as u32)
    }
}

/// Checks a block against the adapter's parameters, and appends a chain of tables, one for each frame.
fn repack(sent: &[u8]) -> Option<Vec<u8>> {
    let word = |at: usize| {
        Some(usize::from(u16::from_le_bytes(
            *sent.get(at..)?.first_chunk()?,
        )))
    };
    let table = word(10).filter(|it| it.is_multiple_of(16) && sent.starts_with(b"NCMH\x0c\0"))?;
    let entry = |index: usize| word(table + 8 + 4 * index).zip(word(table + 10 + 4 * index));
    let count = (0..=3).find(|it| entry(*it) == Some((0, 0)))?;
    let mut is_valid = sent[table..].starts_with(b"NCM0") && word(table + 4)? >= 12 + 4 * count;
    is_valid &= word(8)? == sent.len() && sent.len() <= 2048;
    let mut block = sent.to_vec();
    let mut next = 0;
    block.resize(sent.len().next_multiple_of(4), 0);
    for (start, bytes) in (0..count).rev().filter_map(entry) {
        is_valid &= (start + 14) % 32 == 6;
        block.extend(
            b"NCM0"
                .iter()
                .chain(&words(&[16, next, start, bytes, 0, 0])),
        );
        next = block.len() - 16;
    }
    let header = words(&[block.len(), next]);
    block[8..12].copy_from_slice(&header);
    is_valid.then_some(block)
}
