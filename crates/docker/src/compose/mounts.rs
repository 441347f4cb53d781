//! A service's volumes, secrets and configs.
//!
//! Docker's client puts some mounts into `Binds`, for the sake of old daemons. The API reads `Binds` and `Mounts`
//! alike, so here all mounts are entries of `Mounts`.

use super::body::{self, BodyBuilder, HOST};
use super::{ServiceFile, declarations};
use crate::mounts::{SPELLING_LABEL_PREFIX, WORKING_DIRECTORY_LABEL, unix_path};
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;
use rayos_compose::model::{Declaration, FileMount, Located, Mount, MountSource, Project, Service};
use rayos_compose::{join_path, project_path};
use serde_json::{Value, json};

const DEFAULT_FILE_MODE: u32 = 0o444;
/// The folders of a project's directory that stand for `..` and `~`.
const OUTER_FOLDERS: [&str; 2] = ["_parent", "_home"];

impl BodyBuilder<'_> {
    pub(super) fn add_mounts(&mut self) {
        let service = self.service;
        if let Some(Located { line, value }) = service.read_only {
            self.add(line, &[HOST, "ReadonlyRootfs"], value.into());
        }
        for Located { line, value } in &service.tmpfs {
            let (path, options) = value.split_once(':').unwrap_or((value, ""));
            self.add(*line, &[HOST, "Tmpfs", path], options.into());
        }

        for Located { line, value } in &service.volumes {
            let entry = self.mount_entry(value);
            self.add(*line, &[HOST, "Mounts"], [entry].into());
        }

        for (Located { line, value: mount }, declaration) in
            declared_files(self.source.project, service)
        {
            // As with Docker's client, a volume at the same target wins.
            let is_covered = service
                .volumes
                .iter()
                .any(|it| it.value.target == mount.target);
            if let Some(file) = &declaration.file
                && !is_covered
            {
                let source = self.bind_source(file);
                let entry = json!({ "Type": "bind", "Source": source, "Target": mount.target, "ReadOnly": true });
                self.add(*line, &[HOST, "Mounts"], [entry].into());
            }
        }
    }

    fn mount_entry(&self, mount: &Mount) -> Value {
        let mut entry = match &mount.source {
            MountSource::Volume(key) => {
                let name = declarations::full_name(self.source, &self.source.project.volumes, key);
                json!({ "Type": "volume", "Source": name })
            }
            MountSource::Anonymous => json!({ "Type": "volume" }),
            MountSource::Bind(path) => json!({ "Type": "bind", "Source": self.bind_source(path) }),
            MountSource::Tmpfs { size, mode } => {
                json!({ "Type": "tmpfs", "TmpfsOptions": { "SizeBytes": size, "Mode": mode } })
            }
        };

        entry["Target"] = mount.target.as_str().into();
        if mount.is_read_only {
            entry["ReadOnly"] = true.into();
        }
        if entry["Type"] == "volume" && (mount.is_nocopy || !mount.subpath.is_empty()) {
            entry["VolumeOptions"] = json!({ "NoCopy": mount.is_nocopy, "Subpath": mount.subpath });
        }
        entry
    }

    /// Makes a source absolute. `../x` and `~/x` lead to the folders in which the API looks for those spellings when
    /// Docker's client sends the same file.
    fn bind_source(&self, path: &str) -> String {
        if path.starts_with('/') {
            return path.into();
        }
        let directory = self.source.working_directory;
        join_path("", &format!("{directory}/{}", project_path(path)))
    }
}

/// Returns the service's secrets and configs, each with its declaration.
fn declared_files<'a>(
    project: &'a Project,
    service: &'a Service,
) -> impl Iterator<Item = (&'a Located<FileMount>, &'a Declaration)> {
    let secrets = service.secrets.iter().map(|it| (it, &project.secrets));
    let configs = service.configs.iter().map(|it| (it, &project.configs));
    let all = secrets.chain(configs);
    all.filter_map(|(mount, declared)| Some((mount, &declared.get(&mount.value.source)?.value)))
}

/// Returns the secrets and configs without `file`, or `None` if they take more than `bytes_left`.
pub(super) fn copied_files(
    project: &Project,
    service: &Service,
    bytes_left: &mut usize,
) -> Option<Vec<ServiceFile>> {
    let mut files = Vec::new();
    for (Located { value: mount, .. }, declaration) in declared_files(project, service) {
        let (None, Some(content)) = (&declaration.file, &declaration.content) else {
            continue;
        };
        *bytes_left = bytes_left.checked_sub(content.len())?;
        files.push(ServiceFile {
            path: mount.target.clone(),
            content: content.clone(),
            mode: mount.mode.unwrap_or(DEFAULT_FILE_MODE),
            uid: mount.uid.unwrap_or(0),
            gid: mount.gid.unwrap_or(0),
        });
    }
    Some(files)
}

/// Lets a new container keep the data of the container that it replaces: the anonymous volumes, and the bind mounts
/// from outside of the Compose file's folder.
///
/// `body` is from `create_body`, `old_mounts` is `Mounts` of inspect, and `image_volumes` has the image's `VOLUME`s.
pub fn inherit_volumes(body: &mut Value, old_mounts: &Value, image_volumes: &[String]) {
    for old in old_mounts.as_array().into_iter().flatten() {
        let Some(target) = old["Destination"].as_str() else {
            continue;
        };
        let is_target = |path: &String| join_path("", path) == target;
        let host = &body[HOST];
        let mut entries = host["Mounts"].as_array().into_iter().flatten();
        let index = entries.position(|it| it["Target"] == target);
        let has_tmpfs = host["Tmpfs"]
            .as_object()
            .is_some_and(|it| it.keys().any(is_target));

        match (old["Type"].as_str(), index) {
            (Some("volume"), Some(index)) => {
                let entry = &mut body[HOST]["Mounts"][index];
                if entry["Type"] == "volume" && entry.get("Source").is_none() {
                    entry["Source"] = old["Name"].clone();
                }
            }
            (Some("volume"), None) if !has_tmpfs && image_volumes.iter().any(is_target) => {
                let is_read_only = old["RW"] == false;
                let entry = json!({
                    "Type": "volume", "Source": old["Name"], "Target": target, "ReadOnly": is_read_only,
                });
                body::insert(body, &[HOST, "Mounts"], [entry].into());
            }
            (Some("bind"), Some(index)) => {
                if let Some(old_source) = old["Source"].as_str() {
                    inherit_bind(body, index, target, old_source);
                }
            }
            _ => {}
        }
    }
}

/// Docker's client sends `../x` as an absolute path on its own computer. The API then mounts the data of
/// the spelling `../x` if there is any, and otherwise that of the path. Only the old container still knows the path, so
/// the new container asks for the same path, with the spelling in a label.
fn inherit_bind(body: &mut Value, index: usize, target: &str, old_source: &str) {
    let directory = body["Labels"][WORKING_DIRECTORY_LABEL]
        .as_str()
        .unwrap_or_default();
    let directory = format!("{directory}/");
    let source = body[HOST]["Mounts"][index]["Source"]
        .as_str()
        .unwrap_or_default();
    let Some(spelling) = source.strip_prefix(&directory).map(String::from) else {
        return;
    };

    let names = Vec::from_iter(spelling.split('/'));
    let outer_count = names
        .iter()
        .take_while(|it| OUTER_FOLDERS.contains(it))
        .count();
    let old_path = unix_path(old_source);
    let old_names = Vec::from_iter(old_path.split('/'));
    let is_same = outer_count > 0 && old_names.ends_with(&names[outer_count..]);
    if is_same && !old_path.starts_with(&directory) {
        body[HOST]["Mounts"][index]["Source"] = old_source.into();
        body["Labels"][format!("{SPELLING_LABEL_PREFIX}{target}")] = spelling.into();
    }
}
