//! The virtual addresses that the names of services stand for.
//!
//! An address comes from a checksum, so that it is the same on all nodes and outlasts the container. But anybody can
//! find a name with the checksum of another, and a secret key would not stop trial and error. So each project whose
//! users are not trusted has an [`AddressBlock`], and their choice of a name only selects an address inside it.
//!
//! Limits: 256 blocks, each with `BLOCK_SIZE` names.
//! Invariant: the blocks are in 10.192.0.0/10, and all other virtual addresses in 10.128.0.0/10.

use alloc::string::String;
use alloc::vec;
use core::net::Ipv4Addr;
use rayos_base::crc32::crc32;
use rayos_base::sorted::{SortedMap, SortedSet};
use serde::{Deserialize, Serialize};

const TRUSTED_FIRST: Ipv4Addr = Ipv4Addr::new(10, 128, 0, 0);
const TRUSTED_COUNT: u32 = 1 << 22;
const BLOCKS_FIRST: Ipv4Addr = Ipv4Addr::new(10, 192, 0, 0);
const BLOCK_SIZE: u32 = 1 << 14;

/// The virtual address of a name outside the blocks. It has a meaning only for those who may reach the service.
pub fn service_address(name: &str) -> Ipv4Addr {
    let checksum = crc32(name.to_ascii_lowercase().as_bytes());
    Ipv4Addr::from_bits(TRUSTED_FIRST.to_bits() + checksum % TRUSTED_COUNT)
}

/// The virtual addresses of one project. Its names are in lower case.
#[derive(Clone, Default, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(default)]
pub struct AddressBlock {
    number: u8,
    /// The names that are older than the block. They keep their `service_address`, which clients may have cached.
    inherited: SortedSet<String>,
    /// The offsets of the names whose checksum gives the address of an older name.
    moved: SortedMap<String, u32>,
}

impl AddressBlock {
    pub fn new(project: &str, inherited: SortedSet<String>) -> Self {
        // The lowest free number would go straight from a former project to the next.
        let [number, ..] = crc32(project.as_bytes()).to_le_bytes();
        Self {
            number,
            inherited,
            moved: SortedMap::new(),
        }
    }

    pub fn address(&self, name: &str) -> Ipv4Addr {
        let name = name.to_ascii_lowercase();
        if self.inherited.contains(&name) {
            return service_address(&name);
        }

        let first = BLOCKS_FIRST.to_bits() + u32::from(self.number) * BLOCK_SIZE;
        Ipv4Addr::from_bits(first + self.offset(&name))
    }

    fn offset(&self, name: &str) -> u32 {
        match self.moved.get(name) {
            Some(offset) => *offset % BLOCK_SIZE,
            None => crc32(name.as_bytes()) % BLOCK_SIZE,
        }
    }

    /// Adds the block's number to `taken`. If another block has that number, this one gets the next that is free.
    pub fn take_number(&mut self, taken: &mut SortedSet<u8>) -> Result<(), &'static str> {
        let mut numbers = (self.number..=u8::MAX).chain(0..self.number);
        let free = numbers.find(|it| !taken.contains(it));
        self.number = free.ok_or("too many confined projects (at most 256); ask an admin")?;
        taken.insert(self.number);
        Ok(())
    }

    /// Gives each name in `new` an address of its own. One that is in `old` too keeps its address.
    pub fn assign(
        &mut self,
        old: &SortedSet<String>,
        new: &SortedSet<String>,
    ) -> Result<(), &'static str> {
        self.moved.retain(|name, _| new.contains(name));

        let kept = new.iter().filter(|it| old.contains(*it));
        let added = new.iter().filter(|it| !old.contains(*it));
        let mut is_taken = vec![false; BLOCK_SIZE as usize];
        let mut spares = 0..BLOCK_SIZE;
        for name in kept.chain(added) {
            if self.inherited.contains(name) {
                continue;
            }
            if is_taken[self.offset(name) as usize] {
                let free = spares.find(|it| !is_taken[*it as usize]);
                let free = free.ok_or("too many host names in the project; remove aliases")?;
                self.moved.insert(name.clone(), free);
            }
            is_taken[self.offset(name) as usize] = true;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const NAME: &str = "wiki-web-1";
    /// Its checksum ends in the same 23 bits as that of `NAME`.
    const FORGED: &str = "x2f5d0d.";

    fn names(list: &[&str]) -> SortedSet<String> {
        list.iter().copied().map(String::from).collect()
    }

    #[test]
    fn no_name_has_an_address_of_another_block() {
        let mut taken = SortedSet::new();
        let mut addresses = SortedSet::from_iter([service_address(NAME)]);
        for _ in 0..256 {
            let mut block = AddressBlock::default();
            block.take_number(&mut taken).unwrap();
            assert!(addresses.insert(block.address(FORGED)));
        }
        assert!(AddressBlock::default().take_number(&mut taken).is_err());
    }

    #[test]
    fn a_block_has_room_for_as_many_names_as_it_has_addresses() {
        let mut block = AddressBlock::default();
        let mut all = SortedSet::from_iter((0..BLOCK_SIZE).map(|it| alloc::format!("{it:05}")));
        block.assign(&names(&[]), &all).unwrap();
        let addresses = SortedSet::from_iter(all.iter().map(|it| block.address(it)));
        assert_eq!(addresses.len(), all.len());

        all.insert(NAME.into());
        assert!(block.assign(&names(&[]), &all).is_err());
    }

    #[test]
    fn a_name_keeps_its_address_while_others_come_and_go() {
        let mut block = AddressBlock::new("wiki", names(&["db"]));
        let first = block.address(FORGED);
        assert_eq!(block.address(NAME), first);

        let all = names(&["db", FORGED, NAME]);
        block.assign(&names(&["db", FORGED]), &all).unwrap();
        let second = block.address(NAME);
        assert_ne!(second, first);
        assert_eq!(block.address(FORGED), first);
        assert_eq!(block.address("DB"), service_address("db"));

        block.assign(&all, &names(&[NAME])).unwrap();
        assert_eq!(block.address(NAME), second);
    }
}
