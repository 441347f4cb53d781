//! Images: named programs on disk.
//!
//! Limits: `IMAGES_MAX` names.
//! Invariant: a program's file is named after its SHA-256, so reassigning a name never affects a running container.

use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;
use rayos_base::digest::{Digest, Hex};
use rayos_base::fixed::Text;

limits! {
    /// Image names; equal to the maximum number of containers.
    IMAGES_MAX = 128;
}

const NAME_BYTES_MAX: usize = 64;
const DEFAULT_TAG: &str = "latest";
/// Image directory on the exchange partition.
pub const FOLDER: &str = "images";

/// A name and tag, such as `hello:1`.
pub type ImageName = Text<NAME_BYTES_MAX>;

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Image {
    pub name: ImageName,
    pub digest: Digest,
    pub size: u64,
}

#[derive(Default)]
pub struct Images {
    all: Vec<Image>,
    refused: u64,
    /// There are changes that are not in the log yet.
    pub is_dirty: bool,
}

impl Images {
    pub const FULL: &str = "too many images; remove one";

    pub fn iter(&self) -> impl Iterator<Item = &Image> {
        self.all.iter()
    }

    /// Finds an image by name; the tag is optional.
    pub fn find(&self, text: &str) -> Option<&Image> {
        let name = parse_name(text)?;
        self.all.iter().find(|image| image.name == name)
    }

    /// Adds an image, or replaces the one of that name and returns its digest.
    pub fn set(&mut self, image: Image) -> Result<Option<Digest>, &'static str> {
        if let Some(old) = self.all.iter_mut().find(|old| old.name == image.name) {
            let old = core::mem::replace(old, image);
            self.is_dirty = true;
            return Ok(Some(old.digest));
        }
        if self.all.len() >= IMAGES_MAX {
            self.refused += 1;
            return Err(Self::FULL);
        }
        self.all.push(image);
        self.is_dirty = true;
        Ok(None)
    }

    pub fn remove(&mut self, name: &str) -> Option<Image> {
        let index = self.all.iter().position(|image| image.name == *name)?;
        self.is_dirty = true;
        Some(self.all.remove(index))
    }

    pub fn contains(&self, digest: &Digest) -> bool {
        self.all.iter().any(|image| image.digest == *digest)
    }

    pub fn usage(&self) -> rayos_base::metric::Usage {
        usage!(IMAGES_MAX, used: self.all.len(), refused: self.refused)
    }
}

/// Parses `NAME[:TAG]`; the tag defaults to `latest`.
pub fn parse_name(text: &str) -> Option<ImageName> {
    let (name, tag) = text.split_once(':').unwrap_or((text, DEFAULT_TAG));
    let is_valid = |part: &str, punctuation: &[u8]| {
        let is_valid = |byte: u8| byte.is_ascii_alphanumeric() || punctuation.contains(&byte);
        !part.is_empty() && part.bytes().all(is_valid)
    };
    let fits = name.len() + 1 + tag.len() <= NAME_BYTES_MAX;
    let is_valid = fits && is_valid(name, b"-_./") && is_valid(tag, b"-_.");
    is_valid.then(|| Text::format(format_args!("{name}:{tag}")))
}

/// The last component of a file or image name, without extension and tag.
pub fn stem(name: &str) -> &str {
    let file = name.rsplit('/').next().unwrap_or(name);
    file.split(['.', ':', '?']).next().unwrap_or(file)
}

/// Path of the program with this digest.
pub fn path_of(digest: &Digest) -> String {
    format!("{FOLDER}/{}.wasm", Hex(digest))
}

/// Path of the program's cached machine code.
pub fn code_path_of(digest: &Digest) -> String {
    format!("{FOLDER}/{}.code", Hex(digest))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_follow_docker_syntax() {
        let parsed = |text| parse_name(text).map(|name| name.as_str().into());
        let some = |name: &str| Some(String::from(name));
        assert_eq!(parsed("hello"), some("hello:latest"));
        assert_eq!(parsed("team/hello:1.2"), some("team/hello:1.2"));
        for bad in ["", ":1", "a:", "a:b:c", "a b", "a\nb", &"a".repeat(60)] {
            assert_eq!(parsed(bad), None, "{bad}");
        }
        assert_eq!(stem("http://host:8000/apps/hello.wasm?x=1"), "hello");
        assert_eq!([stem("hello:1"), stem("hello")], ["hello"; 2]);
    }

    #[test]
    fn reassigning_a_name_returns_the_old_digest() {
        let mut images = Images::default();
        let image = |name: &str, digest| Image {
            name: parse_name(name).expect("a valid name"),
            digest: [digest; 32],
            size: 1,
        };
        assert_eq!(images.set(image("a", 1)), Ok(None));
        assert_eq!(images.set(image("a:latest", 2)), Ok(Some([1; 32])));
        assert!(images.contains(&[2; 32]) && !images.contains(&[1; 32]));
        for index in 1..IMAGES_MAX {
            assert_eq!(images.set(image(&format!("b{index}"), 3)), Ok(None));
        }
        assert_eq!(images.set(image("c", 4)), Err(Images::FULL));
        assert!(images.remove("a:latest").is_some());
        assert_eq!(images.set(image("c", 4)), Ok(None));
    }
}
