//! A range of sectors that belongs to one storage component.

/// A contiguous range of sectors. Its owner never accesses sectors outside the range.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct DiskRegion {
    /// The index of the disk.
    pub disk: usize,
    /// The absolute number of the first sector.
    pub first: u64,
    pub sectors: u64,
}

impl DiskRegion {
    /// Converts `sector`, which is relative to the region, to a sector of the disk. Returns `None` if `sectors` sectors
    /// from there do not fit in the region.
    pub fn absolute_sector(&self, sector: u64, sectors: u64) -> Option<u64> {
        let end = sector.checked_add(sectors)?;
        (end <= self.sectors).then(|| self.first + sector)
    }

    /// Returns a subregion; `None` if it is out of bounds.
    pub fn subregion(&self, sector: u64, sectors: u64) -> Option<Self> {
        let first = self.absolute_sector(sector, sectors)?;
        Some(Self {
            disk: self.disk,
            first,
            sectors,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ranges_outside_the_region_are_rejected() {
        let region = DiskRegion {
            disk: 1,
            first: 100,
            sectors: 10,
        };
        assert_eq!(region.absolute_sector(0, 10), Some(100));
        assert_eq!(region.absolute_sector(3, 7), Some(103));
        assert_eq!(region.absolute_sector(3, 8), None);
        assert_eq!(region.absolute_sector(u64::MAX, 2), None);
        let part = region.subregion(4, 6).expect("it is inside");
        assert_eq!(
            (part.first, part.sectors, part.absolute_sector(0, 7)),
            (104, 6, None)
        );
    }
}
