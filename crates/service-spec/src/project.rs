//! Projects: the namespaces of the names in Compose files.
//!
//! Services, volumes and networks have cluster-wide names, so the *short name* `db` in the project `shop` becomes the
//! *qualified* or *full name* `shop-db`. Both parts may contain hyphens, so the hyphens in the project's part are
//! doubled. Names also have a small maximum length, so a part that is too long is *abbreviated*: it is cut off, and a
//! checksum of the whole part is appended.
//!
//! Invariant: two projects never have the same qualified name, unless their abbreviations have the same checksum.

use crate::name::{self, NAME_BYTES_MAX, Name};
use crate::text::text_form;
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;
use core::fmt;
use rayos_base::crc32::crc32;
use rayos_base::failure::excerpt;

/// Containers that belong to no project have this project's directory for their bind mounts, and its Docker socket.
pub const DEFAULT_PROJECT: &str = "default";
/// The maximum length of a volume's name. It leaves room for the prefix `fs.` or `ext4.` that the storage pool adds.
pub const VOLUME_BYTES_MAX: usize = rayos_volumes::limits::VOLUME_NAME_MAX - "ext4.".len();
/// The longest project prefix that is not abbreviated. A longer one would leave too little room for a volume's name.
const PLAIN_PREFIX_BYTES_MAX: usize = 16;
/// The prefix of the short name of the volume that holds a service's anonymous volumes. The prefix is so short that
/// abbreviating the name never cuts it off.
const ANONYMOUS_PREFIX: &str = "__";

/// A project's name. It is in lower case, because host names ignore case.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ProjectName(Name);

impl ProjectName {
    pub fn as_str(&self) -> &str {
        self.0.as_str()
    }

    pub fn parse(text: &str) -> Option<Self> {
        let is_valid = |it: char| it.is_ascii_alphanumeric() || matches!(it, '-' | '_');
        if text.starts_with('-') || !text.chars().all(is_valid) {
            return None;
        }
        abbreviate(&text.to_ascii_lowercase(), NAME_BYTES_MAX).map(Self)
    }

    /// Derives a project's name from the path of its Compose file. Both `shop.yml` and `shop/compose.yml` give `shop`.
    /// The path `-`, for the standard input, gives `None`.
    ///
    /// Docker Compose uses only the name of the file's directory. Here the whole path is used, because the Compose
    /// files of many projects may be in one directory.
    pub fn from_path(path: &str) -> Option<Self> {
        let path = path.to_ascii_lowercase();
        let stem = path.trim_end_matches(".yaml").trim_end_matches(".yml");
        let mut parts = Vec::from_iter(stem.split(['/', '.', ' ']).filter(|it| !it.is_empty()));
        if let [_, .., "compose" | "docker-compose"] = parts[..] {
            parts.pop();
        }
        Self::parse(&parts.join("-"))
    }

    /// Returns the project's part of its qualified names. As in LVM, hyphens are doubled to keep names unambiguous: `c`
    /// in the project `a-b` becomes `a--b-c`, while `b-c` in the project `a` becomes `a-b-c`.
    pub fn prefix(&self) -> String {
        let plain = self.0.replace('-', "--");
        if plain.len() <= PLAIN_PREFIX_BYTES_MAX {
            return plain;
        }
        // An abbreviated prefix is one byte longer than any plain prefix, so the two kinds never collide.
        let suffix = checksum_suffix(&plain);
        let start = &plain[..=PLAIN_PREFIX_BYTES_MAX - suffix.len()];
        format!("{start}{suffix}").replace('-', "_")
    }

    /// Like `qualify`, but abbreviates `short` if the result would be longer than `bytes_max`.
    pub fn qualify_within(&self, short: &str, bytes_max: usize) -> Result<Name, String> {
        let prefix_bytes = self.prefix().len() + 1;
        let fitting = abbreviate(short, bytes_max.saturating_sub(prefix_bytes));
        fitting.and_then(|it| self.qualify(&it)).ok_or_else(|| {
            format!(
                "invalid name \"{}\"; use letters, digits, - or _",
                excerpt(short)
            )
        })
    }

    /// Returns `PROJECT-NAME`, if that is a valid name.
    pub fn qualify(&self, short: &str) -> Option<Name> {
        if short.is_empty() || short.starts_with('-') {
            return None;
        }
        name::parse(&format!("{}-{short}", self.prefix()))
    }

    /// Whether `name` is a qualified name of this project.
    pub fn owns(&self, name: &str) -> bool {
        let qualified = self.qualify(self.short_name(name));
        qualified.is_some_and(|it| it.as_str() == name)
    }

    /// Whether `name` begins with this project's name and an underscore. Docker Compose names a project's volumes and
    /// networks like that, as in `shop_data`.
    pub fn is_prefix_of(&self, name: &str) -> bool {
        name.match_indices('_')
            .any(|(end, _)| Self::parse(&name[..end]).as_ref() == Some(self))
    }

    pub fn anonymous_volume(&self, service: &str) -> Option<Name> {
        let short = format!("{ANONYMOUS_PREFIX}{service}");
        self.qualify_within(&short, VOLUME_BYTES_MAX).ok()
    }

    pub fn is_anonymous_volume(&self, name: &str) -> bool {
        self.owns(name) && self.short_name(name).starts_with(ANONYMOUS_PREFIX)
    }

    /// Undoes `qualify`. A name from outside the project stays as it is.
    pub fn short_name<'a>(&self, name: &'a str) -> &'a str {
        let prefix = format!("{}-", self.prefix());
        name.trim_prefix(&prefix)
    }
}

impl fmt::Display for ProjectName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

text_form!(ProjectName, "at most 32 letters, digits, - or _");

/// Returns the volume that holds the sources of a project's bind mounts. Fails if the project's name is too long.
pub fn directory_volume(project: &ProjectName) -> Result<Name, String> {
    project.qualify_within("_dir", VOLUME_BYTES_MAX)
}

pub fn is_directory_volume(name: &str) -> bool {
    name.ends_with("-_dir")
}

fn checksum_suffix(text: &str) -> String {
    // Convert to lower case first, because the result is used in host names, which ignore case.
    format!("-{:06x}", crc32(text.to_ascii_lowercase().as_bytes()) >> 8)
}

/// Returns `text` as a name of at most `bytes_max` bytes. A text that is longer, or has dots, is replaced by its start
/// and a checksum.
pub fn abbreviate(text: &str, bytes_max: usize) -> Option<Name> {
    if text.len() <= bytes_max && !text.contains('.') {
        return name::parse(text);
    }
    let suffix = checksum_suffix(text);
    let end = text.floor_char_boundary(bytes_max.checked_sub(suffix.len())?);
    name::parse(&(text[..end].replace('.', "-") + &suffix))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_project_is_named_after_its_path() {
        for (path, name) in [
            ("/Shop.YML", "shop"),
            ("shop/docker-compose.yaml", "shop"),
            ("./compose.yml", "compose"),
            ("apps/shop.test.yml", "apps-shop-test"),
        ] {
            assert_eq!(ProjectName::from_path(path).unwrap().0.as_str(), name);
        }
        assert_eq!(ProjectName::from_path("-"), None);
    }

    #[test]
    fn long_project_names_leave_room_and_stay_distinct() {
        let [first, second] = [1, 2].map(|number| {
            let path = format!("apps/elasticsearch-logstash-kibana-{number}/compose.yml");
            let project = ProjectName::from_path(&path).unwrap();
            let volume = project
                .qualify_within("elasticsearch-data", VOLUME_BYTES_MAX)
                .unwrap();
            assert!(project.owns(&volume));
            let anonymous = project.anonymous_volume("elasticsearch").unwrap();
            assert!(project.is_anonymous_volume(&anonymous));
            volume
        });
        assert_ne!(first, second);
    }

    #[test]
    fn qualified_names_are_unambiguous() {
        let words = ["a", "a-", "a--", "-a", "--a", "a-a", "a--a", "a-a-a"];
        let mut seen = Vec::new();
        for project in words.into_iter().filter_map(ProjectName::parse) {
            for name in words.iter().filter_map(|short| project.qualify(short)) {
                assert!(!seen.contains(&name), "{name}");
                seen.push(name);
            }
        }
        assert_eq!(seen.len(), 36);
    }
}
