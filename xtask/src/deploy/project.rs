//! A Compose file on the host, and the files that it refers to.

use std::collections::BTreeMap;
use std::fs;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, ensure};
use rayos_compose::model::MountSource;
use rayos_compose::{ComposeInput, NeededFiles, load, project_path};

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum FileRole {
    /// `apply` reads it.
    Input,
    /// `apply` would read it, but it does not exist.
    Absent,
    /// A container mounts it, and may have changed its copy.
    Mounted,
}

pub(super) struct LocalProject {
    pub name: String,
    pub directory: PathBuf,
    pub file_name: String,
    /// By relative path. That of a directory ends with a slash, and so precedes its contents.
    pub files: BTreeMap<String, FileRole>,
}

impl LocalProject {
    /// `path` is absolute.
    pub(super) fn read(path: &Path, profiles: Option<&str>) -> Result<Self> {
        let directory = path.parent().context("not a file")?;
        let file_name = last_name(path);
        let text = fs::read_to_string(path).with_context(|| format!("cannot read {file_name}"))?;
        let mut input = ComposeInput::new(&text, Some(default_name(directory)));
        input.profiles = profiles;

        let mut files = BTreeMap::from([(file_name.clone(), FileRole::Input)]);
        let (model, errors) = loop {
            let names = match load(&input) {
                Ok(loaded) => break loaded,
                Err(NeededFiles(names)) => names,
            };
            for name in names {
                check_inside(directory, &name)?;
                let (role, bytes) = match fs::read(directory.join(&name)) {
                    Ok(bytes) => (FileRole::Input, Some(bytes)),
                    Err(error) if error.kind() == ErrorKind::NotFound => (FileRole::Absent, None),
                    Err(error) => return Err(error).context(format!("cannot read {name}")),
                };
                files.insert(name.clone(), role);
                input.files.insert(name, bytes);
            }
        };
        ensure!(
            errors.is_empty(),
            "{file_name}:\n{}",
            errors.messages().join("\n")
        );

        for mount in model.services.iter().flat_map(|it| &it.volumes) {
            let MountSource::Bind(source) = &mount.value.source else {
                continue;
            };
            let target = project_path(source);
            if target == *source {
                check_inside(directory, source)?;
                add_tree(directory, source, &mut files)
                    .with_context(|| format!("cannot read {source}"))?;
            } else if directory.join(source).exists() && mount.value.host_mount().is_none() {
                // Somebody else's file must not take whatever it likes from this host.
                eprintln!(
                    "warning: skipped {source}, which is outside of the folder; its place in the project's directory is {target}"
                );
            }
        }

        let name = model.name.unwrap_or_default().value.to_ascii_lowercase();
        Ok(Self {
            name,
            directory: directory.into(),
            file_name,
            files,
        })
    }

    pub(super) fn has_other_files(&self) -> bool {
        self.files
            .values()
            .filter(|it| **it != FileRole::Absent)
            .count()
            > 1
    }
}

/// A folder that somebody else has made may link to this host's keys.
fn check_inside(root: &Path, name: &str) -> Result<()> {
    if let Ok(target) = root.join(name).canonicalize() {
        ensure!(
            target.starts_with(root.canonicalize()?),
            "{name} leads out of the folder, to {}; replace the link with a copy",
            target.display()
        );
    }
    Ok(())
}

fn last_name(path: &Path) -> String {
    path.file_name()
        .unwrap_or_default()
        .to_string_lossy()
        .into()
}

/// Docker's name for a project in this directory.
fn default_name(directory: &Path) -> String {
    let mut name = last_name(directory).to_ascii_lowercase();
    name.retain(|it| it.is_ascii_alphanumeric() || matches!(it, '-' | '_'));
    name.trim_start_matches(['-', '_']).into()
}

fn add_tree(root: &Path, name: &str, files: &mut BTreeMap<String, FileRole>) -> Result<()> {
    let path = root.join(name);
    if path.is_file() {
        files.entry(name.into()).or_insert(FileRole::Mounted);
    } else if path.is_dir() {
        let prefix = if path == root {
            String::new()
        } else {
            format!("{name}/")
        };
        for entry in fs::read_dir(path)? {
            let entry = entry?;
            let child =
                prefix.clone() + entry.file_name().to_str().context("a name is not UTF-8")?;
            let kind = entry.file_type()?;
            if kind.is_file() || kind.is_dir() {
                add_tree(root, &child, files)?;
            } else {
                eprintln!("warning: skipped {child}, which is not a regular file");
            }
        }
        files.insert(prefix, FileRole::Mounted);
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::workspace::TempDir;

    #[test]
    fn a_project_has_dockers_name_and_only_the_files_that_it_refers_to() -> Result<()> {
        let scratch = TempDir::new()?;
        let directory = scratch.path().join("My Shop");
        let path = directory.join("compose.yaml");
        fs::create_dir(&directory)?;
        fs::write(
            &path,
            "services: {a: {image: a, volumes: ['./site:/srv', '/opt:/opt']}}",
        )?;
        fs::write(directory.join("notes"), "")?;
        assert!(!LocalProject::read(&path, None)?.has_other_files());

        fs::create_dir(directory.join("site"))?;
        fs::write(directory.join("site/index"), "")?;
        std::os::unix::fs::symlink("../notes", directory.join("site/link"))?;
        let project = LocalProject::read(&path, None)?;
        assert_eq!(project.name, "myshop");
        let names = Vec::from_iter(project.files.into_keys());
        assert_eq!(names, [".env", "compose.yaml", "site/", "site/index"]);

        fs::remove_dir_all(directory.join("site"))?;
        fs::write(scratch.path().join("key"), "")?;
        for name in ["site", ".env"] {
            std::os::unix::fs::symlink("../key", directory.join(name))?;
            assert!(LocalProject::read(&path, None).is_err(), "{name}");
            fs::remove_file(directory.join(name))?;
        }
        Ok(())
    }
}
