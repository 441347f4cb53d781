//! A naive model of a log's possible contents after a power cut.

/// Every version of the record sequence that may be on disk. Records are numbered from 1.
#[derive(Clone, Default, Debug)]
pub struct Model {
    /// The last version is current; earlier versions predate a truncation that may not be durable yet.
    versions: Vec<Vec<Vec<u8>>>,
    /// Records up to this number must survive a power cut.
    durable: usize,
    /// Records from this number on must be retained.
    keep_from: usize,
    /// Every record ever appended.
    everything: Vec<(u64, Vec<u8>)>,
}

impl Model {
    pub fn new() -> Self {
        Self {
            versions: vec![Vec::new()],
            durable: 0,
            keep_from: 1,
            everything: Vec::new(),
        }
    }

    /// Creates a model that contains only the recovered records.
    pub fn from_recovered(first: u64, recovered: &[(u64, Vec<u8>)], keep_from: u64) -> Self {
        let mut records = vec![Vec::new(); first as usize - 1];
        records.extend(recovered.iter().map(|(_, bytes)| bytes.clone()));
        Self {
            durable: records.len(),
            versions: vec![records],
            keep_from: keep_from as usize,
            everything: recovered.to_vec(),
        }
    }

    fn current(&mut self) -> &mut Vec<Vec<u8>> {
        self.versions.last_mut().expect("there is always one")
    }

    pub fn append(&mut self, record: Vec<u8>) -> u64 {
        let current = self.current();
        current.push(record.clone());
        let lsn = current.len() as u64;
        self.everything.push((lsn, record));
        lsn
    }

    pub fn truncate(&mut self, keep_through: u64) {
        let mut version = self.current().clone();
        version.truncate(keep_through as usize);
        self.versions.push(version);
        self.durable = self.durable.min(keep_through as usize);
    }

    /// The current records in the range.
    pub fn records(&self, from: u64, through: u64) -> Vec<(u64, Vec<u8>)> {
        let current = self.versions.last().expect("there is always one");
        let numbered = (1..).zip(current);
        let is_in = |(lsn, _): &(u64, &Vec<u8>)| (from..=through).contains(lsn);
        let numbered = numbered.filter(is_in);
        numbered
            .map(|(lsn, record)| (lsn, record.clone()))
            .collect()
    }

    pub fn checkpoint(&mut self, keep_from: u64) {
        self.keep_from = self.keep_from.max(keep_from as usize);
    }

    /// Marks records up to `through` as durable. `is_truncated` means that no truncation is still pending.
    pub fn on_durable(&mut self, through: u64, is_truncated: bool) {
        self.durable = through as usize;
        if is_truncated {
            self.versions.drain(..self.versions.len() - 1);
        }
    }

    pub fn durable_lsn(&self) -> u64 {
        self.durable as u64
    }

    /// Whether any recovered record was never appended.
    pub fn has_phantom_record(&self, recovered: &[(u64, Vec<u8>)]) -> bool {
        let is_known = |lsn: u64, bytes: &Vec<u8>| {
            let mut all = self.everything.iter();
            all.any(|(known, record)| *known == lsn && record == bytes)
        };
        recovered.iter().any(|(lsn, bytes)| !is_known(*lsn, bytes))
    }

    /// Returns the reason if `recovered` is not a valid state after a power cut.
    pub fn violation(&self, recovered: &[(u64, Vec<u8>)]) -> Option<String> {
        let Some((first, _)) = recovered.first() else {
            let is_needed = self.durable >= self.keep_from;
            return is_needed.then(|| format!("nothing is left of {self:?}"));
        };

        let first = *first as usize;
        let last = first + recovered.len() - 1;
        let numbers = recovered.iter().map(|(lsn, _)| *lsn as usize);
        if !numbers.eq(first..=last) {
            return Some("the records are not in their order".to_string());
        }
        if first > self.keep_from {
            return Some(format!("begins at {first} instead of {}", self.keep_from));
        }
        if last < self.durable {
            return Some(format!(
                "ends at {last}; {} were acknowledged",
                self.durable
            ));
        }

        let is_version = |version: &&Vec<Vec<u8>>| {
            let records = version.get(first - 1..last);
            records
                .is_some_and(|records| records.iter().eq(recovered.iter().map(|(_, bytes)| bytes)))
        };
        if self.versions.iter().any(|version| is_version(&version)) {
            None
        } else {
            Some(format!("{first} to {last} were never appended like that"))
        }
    }
}
