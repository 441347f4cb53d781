//! Parses image names, which have the syntax of Docker's image references.
//!
//! A name is stored in its canonical form, which has a tag or a digest and omits Docker Hub's prefixes. For example,
//! `docker.io/library/hello` becomes `hello:latest`.

use alloc::string::{String, ToString};
use core::fmt;
use rayos_base::digest::{Digest, Hex, parse_hex};

/// The maximum length of an image name. Each image is a resource in the cluster's configuration, and a resource's name
/// cannot be longer than this.
const NAME_BYTES_MAX: usize = 253;
pub(super) const DEFAULT_TAG: &str = "latest";
pub(super) const DOCKER_HUB: &str = "docker.io";

/// A name in its canonical form, such as `hello:1`.
pub(crate) type ImageName = String;

/// The parts of an image name: `[_NAMESPACE/][HOST/]PATH[:TAG][@sha256:DIGEST]`.
pub(crate) struct NameParts<'a> {
    /// The namespace of a private image. A user who is restricted to certain projects stores images under the prefix
    /// `_NAMESPACE/`, so as not to replace the images of others. The prefix is unambiguous, because a Docker reference
    /// cannot begin with an underscore.
    pub namespace: Option<&'a str>,
    /// The registry's host, or `None` for Docker Hub.
    pub host: Option<&'a str>,
    pub path: &'a str,
    pub tag: Option<&'a str>,
    /// The digest of a manifest. It overrides the tag.
    pub digest: Option<Digest>,
}

impl<'a> NameParts<'a> {
    pub(crate) fn parse(text: &'a str) -> Option<Self> {
        let (text, digest) = match text.split_once('@') {
            Some((name, digest)) => (name, Some(parse_digest(digest)?)),
            None => (text, None),
        };
        let (namespace, text) = match text.strip_prefix('_').and_then(|it| it.split_once('/')) {
            Some((namespace, rest)) => (Some(namespace), rest),
            None => (None, text),
        };

        let (host, text) = split_host(text);
        let host = host.filter(|it| ![DOCKER_HUB, "index.docker.io"].contains(it));
        let (mut path, tag) = match text.split_once(':') {
            Some((path, tag)) => (path, Some(tag)),
            None => (text, None),
        };
        if host.is_none() {
            let official = path.strip_prefix("library/").filter(|it| !it.contains('/'));
            path = official.unwrap_or(path);
        }

        // Refuse a name such as `docker.io/a.example/b`: its shortest form, `a.example/b`, would name another registry.
        let is_ambiguous = host.is_none() && split_host(path).0.is_some();
        let is_valid = !is_ambiguous
            && namespace.is_none_or(|it| consists_of(it, b"-_."))
            && host.is_none_or(|it| consists_of(it, b"-_.:[]") && !it.starts_with(['.', '_']))
            && path
                .split('/')
                .all(|it| consists_of(it, b"-_.") && !it.starts_with(['.', '_']))
            && tag.is_none_or(|it| consists_of(it, b"-_."));
        is_valid.then_some(Self {
            namespace,
            host,
            path,
            tag,
            digest,
        })
    }

    pub(super) fn has_repository_of(&self, other: &Self) -> bool {
        self.host == other.host && self.path == other.path
    }

    /// Whether the name has the form `sha256:ID`, under which an untagged image is stored.
    pub(crate) fn is_id(&self) -> bool {
        self.host.is_none() && self.path == "sha256"
    }
}

impl fmt::Display for NameParts<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if let Some(namespace) = self.namespace {
            write!(f, "_{namespace}/")?;
        }
        if let Some(host) = self.host {
            write!(f, "{host}/")?;
        }
        match &self.digest {
            Some(digest) => write!(f, "{}@sha256:{}", self.path, Hex(digest)),
            None => write!(f, "{}:{}", self.path, self.tag.unwrap_or(DEFAULT_TAG)),
        }
    }
}

fn consists_of(part: &str, punctuation: &[u8]) -> bool {
    let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || punctuation.contains(&byte);
    !part.is_empty() && part.bytes().all(is_allowed)
}

/// Splits a name into the registry's host and the rest. As in Docker, the text before the first slash is a host only if
/// it contains a dot or a colon.
pub(super) fn split_host(text: &str) -> (Option<&str>, &str) {
    match text.split_once('/') {
        Some((host, rest)) if host.contains(['.', ':']) => (Some(host), rest),
        _ => (None, text),
    }
}

pub fn parse_name(text: &str) -> Option<ImageName> {
    let name = NameParts::parse(text)?.to_string();
    (name.len() <= NAME_BYTES_MAX).then_some(name)
}

pub(super) fn digest_of(text: &str) -> Option<Digest> {
    parse_hex(text, &mut Digest::default())?.try_into().ok()
}

pub(crate) fn parse_digest(text: &str) -> Option<Digest> {
    digest_of(text.strip_prefix("sha256:")?)
}

#[cfg(test)]
mod tests {
    use super::*;
    use alloc::format;

    #[test]
    fn names_follow_docker_syntax() {
        for (text, name) in [
            ("hello", "hello:latest"),
            ("docker.io/library/hello:1", "hello:1"),
            ("index.docker.io/team/hello:1.2", "team/hello:1.2"),
            ("ghcr.io/library/app:1", "ghcr.io/library/app:1"),
            ("_shop/a:5000/b", "_shop/a:5000/b:latest"),
        ] {
            assert_eq!(parse_name(text).as_deref(), Some(name));
        }
        let digest = format!("@sha256:{}", "0".repeat(64));
        assert_eq!(
            parse_name(&format!("a:1{digest}")),
            Some(format!("a{digest}"))
        );
        for bad in ["", ":1", "a:", "a:b:c", "a b", "a\nb", &"a".repeat(250)] {
            assert_eq!(parse_name(bad), None, "{bad}");
        }
        for disguised in ["docker.io/a.b/c", "docker.io/_shop/a", "a/../b"] {
            assert_eq!(parse_name(disguised), None, "{disguised}");
        }
    }
}
