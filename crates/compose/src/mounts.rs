//! A service's `volumes`, `secrets` and `configs`.

use crate::model::{FileMount, Located, Mount, MountSource, OtherKeys, Service};
use crate::reader::{Reader, is_mapping};
use crate::scalars::{self, join_path};
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;
use rayos_yaml::YamlNode;

/// The defaults, the options for SELinux and macOS, and the kinds of propagation.
const NEUTRAL_OPTIONS: &str =
    "rw z Z cached delegated consistent private rprivate shared rshared slave rslave";

/// The directory of a project that stands for the root of a Docker host.
pub const HOST_ROOT: &str = "_root";

/// Returns where the source of a bind mount is in the project's directory.
pub fn project_path(source: &str) -> String {
    let parts = source.split('/').enumerate().map(|part| match part {
        (0, "") if !source.is_empty() => HOST_ROOT,
        (0, "~") => "_home",
        (_, "..") => "_parent",
        (_, name) => name,
    });
    Vec::from_iter(parts).join("/")
}

impl Reader<'_> {
    pub(crate) fn read_mounts(&mut self, node: &YamlNode, service: &mut Service) {
        for item in self.items(node) {
            let mount = if is_mapping(item) {
                self.long_mount(item, &mut service.other)
            } else {
                self.short_mount(item, &mut service.other)
            };
            let Some(mount) = mount else { continue };
            service.volumes.retain(|it| it.value.target != mount.target);
            service.volumes.push(self.at(item.line, mount));
        }
    }

    fn short_mount(&mut self, node: &YamlNode, other: &mut OtherKeys) -> Option<Mount> {
        let text = self.text(node)?;
        let (source, rest) = match text.split_once(':') {
            None => (MountSource::Anonymous, &*text),
            Some(("", _) | (_, "")) => {
                self.fail(
                    node.line,
                    "invalid mount; expected SOURCE:TARGET, such as data:/data",
                );
                return None;
            }
            Some((path, rest)) if path.starts_with(['.', '/', '~']) => {
                (MountSource::Bind(self.resolve(path)), rest)
            }
            Some((name, rest)) => (MountSource::Volume(name.into()), rest),
        };

        let (target, options) = rest.split_once(':').unwrap_or((rest, ""));
        let mut options = options.split(',');
        let is_read_only = options.clone().any(|it| it == "ro");
        let is_nocopy = options.clone().any(|it| it == "nocopy");
        let is_neutral = |option: &str| NEUTRAL_OPTIONS.split(' ').any(|it| it == option);
        if let Some(option) =
            options.find(|it| !matches!(*it, "" | "ro" | "nocopy") && !is_neutral(it))
        {
            other.insert(format!("volumes.{option}"), self.at(node.line, Vec::new()));
        }

        Some(Mount {
            source,
            target: join_path("", target),
            is_read_only,
            subpath: String::new(),
            is_nocopy,
        })
    }

    fn long_mount(&mut self, node: &YamlNode, other: &mut OtherKeys) -> Option<Mount> {
        let mut source = None;
        let mut is_read_only = false;
        let mut subpath = None;
        let mut is_nocopy = false;
        let mut size = None;
        let mut mode = None;
        for entry in self.fields(node) {
            let value = &entry.node;
            match &*entry.key {
                "type" | "target" | "consistency" => {}
                "source" => source = self.string(value),
                "read_only" => is_read_only = self.flag(value),
                "volume" => {
                    self.allow_keys(value, &["subpath", "nocopy"]);
                    subpath = value.get("subpath").and_then(|it| self.text(it));
                    is_nocopy = value.get("nocopy").is_some_and(|it| self.flag(it));
                }
                "tmpfs" => {
                    self.allow_keys(value, &["size", "mode"]);
                    size = value
                        .get("size")
                        .and_then(|it| self.parse(it, scalars::size));
                    mode = value
                        .get("mode")
                        .and_then(|it| self.parse(it, scalars::file_mode));
                }
                _ => self.keep("volumes.", entry, other),
            }
        }

        let kind = self.required(node, "type")?;
        let source = match (&*self.text(kind)?, source) {
            ("volume", Some(name)) => MountSource::Volume(name.value),
            ("volume", None) => MountSource::Anonymous,
            ("bind", Some(path)) => MountSource::Bind(self.resolve(&path.value)),
            ("tmpfs", None) => MountSource::Tmpfs { size, mode },
            _ => {
                self.fail(
                    kind.line,
                    "expected the type volume, bind with a source, or tmpfs without one",
                );
                return None;
            }
        };

        let target = self.required(node, "target")?;
        let target = join_path("", &self.text(target)?);
        Some(Mount {
            source,
            target,
            is_read_only,
            subpath: join_path("", &subpath.unwrap_or_default()),
            is_nocopy,
        })
    }

    /// Reads `secrets` or `configs`, whose relative targets are in `directory`.
    pub(crate) fn read_file_mounts(
        &mut self,
        node: &YamlNode,
        directory: &str,
        mounts: &mut Vec<Located<FileMount>>,
    ) {
        for item in self.items(node) {
            let Some(mount) = self.file_mount(item, directory) else {
                continue;
            };
            mounts.retain(|it| it.value.target != mount.target);
            mounts.push(self.at(item.line, mount));
        }
    }

    fn file_mount(&mut self, node: &YamlNode, directory: &str) -> Option<FileMount> {
        let mut source = node;
        if is_mapping(node) {
            self.allow_keys(node, &["source", "target", "uid", "gid", "mode"]);
            source = self.required(node, "source")?;
        }
        let target = self.text(node.get("target").unwrap_or(source))?;
        Some(FileMount {
            source: self.text(source)?,
            target: join_path(directory, &target),
            mode: node.get("mode").and_then(|it| self.secret_mode(it)),
            uid: node
                .get("uid")
                .and_then(|it| self.parse(it, scalars::number)),
            gid: node
                .get("gid")
                .and_then(|it| self.parse(it, scalars::number)),
        })
    }

    /// Reads the mode of a secret or a config. In quotes, the mode is octal even without a leading zero.
    fn secret_mode(&mut self, node: &YamlNode) -> Option<u32> {
        if node.is_plain {
            return self.parse(node, scalars::file_mode);
        }
        self.parse(node, |it| {
            scalars::file_mode(&format!("0{}", it.trim_start_matches("0o")))
        })
    }
}
