//! A model of the expected disk contents across repeated power cuts.

use std::collections::BTreeMap;

use rayos_base::prng::Prng;

/// The name of the volume that holds the objects. The caller must create this volume.
pub const VOLUME: &str = "things";
const FILES: u64 = 5;
const KEYS: u64 = 6;
const SNAPSHOTS: u64 = 3;

pub type ContentsByName = BTreeMap<String, String>;

/// Expected files, objects and snapshots, by name. A snapshot holds the objects expected after restoring it.
#[derive(Clone, Debug, Default)]
pub struct StorageState {
    pub files: ContentsByName,
    pub objects: ContentsByName,
    pub snapshots: BTreeMap<String, ContentsByName>,
    operations: u64,
}

/// A command that changes the disk.
#[derive(Clone, Debug)]
pub enum StorageOperation {
    Put { file: String, text: String },
    Append { file: String, text: String },
    Remove { file: String },
    PutObject { key: String, text: String },
    RemoveObject { key: String },
    Snapshot { name: String },
    Restore { name: String },
    Delete { name: String },
}

impl StorageOperation {
    pub fn command(&self) -> String {
        match self {
            StorageOperation::Put { file, text } => format!("put {file} {text}"),
            StorageOperation::Append { file, text } => format!("append {file} {text}"),
            StorageOperation::Remove { file } => format!("rm {file}"),
            StorageOperation::PutObject { key, text } => {
                format!("storage keys put {VOLUME} {key} {text}")
            }
            StorageOperation::RemoveObject { key } => format!("storage keys delete {VOLUME} {key}"),
            StorageOperation::Snapshot { name } => format!("storage snapshot {VOLUME} {name}"),
            StorageOperation::Restore { name } => format!("storage restore {VOLUME} {name}"),
            StorageOperation::Delete { name } => format!("storage delete {name}"),
        }
    }
}

impl StorageState {
    /// Picks a random operation that is valid in this state.
    pub fn random_operation(&self, prng: &mut Prng) -> StorageOperation {
        let file = format!("file-{}.txt", prng.below(FILES));
        let key = format!("key-{}", prng.below(KEYS));
        let name = format!("snap-{}", prng.below(SNAPSHOTS));
        let text = noise(prng);
        let has_snapshot = self.snapshots.contains_key(&name);
        match prng.below(10) {
            0 if self.files.contains_key(&file) => StorageOperation::Remove { file },
            0 | 1 => StorageOperation::Put { file, text },
            2 | 3 => StorageOperation::Append { file, text },
            4 if self.objects.contains_key(&key) => StorageOperation::RemoveObject { key },
            5 if has_snapshot => StorageOperation::Delete { name },
            6 if has_snapshot => StorageOperation::Restore { name },
            5..=7 if !has_snapshot => StorageOperation::Snapshot { name },
            _ => StorageOperation::PutObject { key, text },
        }
    }

    pub fn apply(&mut self, operation: &StorageOperation) {
        self.operations += 1;
        match operation.clone() {
            StorageOperation::Put { file, text } => drop(self.files.insert(file, text + "\n")),
            StorageOperation::Append { file, text } => {
                let content = self.files.entry(file).or_default();
                content.push_str(&text);
                content.push('\n');
            }
            StorageOperation::Remove { file } => drop(self.files.remove(&file)),
            StorageOperation::PutObject { key, text } => drop(self.objects.insert(key, text)),
            StorageOperation::RemoveObject { key } => drop(self.objects.remove(&key)),
            StorageOperation::Snapshot { name } => {
                drop(self.snapshots.insert(name, self.objects.clone()))
            }
            StorageOperation::Restore { name } => self.objects = self.snapshots[&name].clone(),
            StorageOperation::Delete { name } => drop(self.snapshots.remove(&name)),
        }
    }

    /// The number of operations applied.
    pub fn operation_count(&self) -> u64 {
        self.operations
    }

    /// A diff between this state and `seen`.
    pub fn difference(&self, seen: &StorageState) -> String {
        let mut text = String::new();
        for (own, seen) in [(&self.files, &seen.files), (&self.objects, &seen.objects)] {
            for (sign, one, other) in [('-', own, seen), ('+', seen, own)] {
                for (name, content) in one.iter().filter(|it| other.get(it.0) != Some(it.1)) {
                    text += &format!("\n  {sign} {name}: {content:?}");
                }
            }
        }
        let names = |state: &StorageState| {
            state
                .snapshots
                .keys()
                .cloned()
                .collect::<Vec<_>>()
                .join(" ")
        };
        if names(self) != names(seen) {
            text += &format!("\n  snapshots {} and not {}", names(self), names(seen));
        }
        text
    }

    /// Whether `seen` matches this state.
    pub fn matches(&self, seen: &StorageState) -> bool {
        self.files == seen.files
            && self.objects == seen.objects
            && self.snapshots.keys().eq(seen.snapshots.keys())
    }
}

/// Returns a random word, which is occasionally long.
fn noise(prng: &mut Prng) -> String {
    let length = if prng.one_in(4) {
        100 + prng.below(700)
    } else {
        1 + prng.below(40)
    };
    let letter = |_| char::from(b'a' + prng.below(26) as u8);
    (0..length).map(letter).collect()
}
