//! The mounts in a request to create a container.

use crate::ApiError;
use crate::json::{
    JsonText, field, flag, list, list_or_null, number, pairs, pairs_or_null, text, texts,
};
use crate::requested::{is_default, map_bytes, text_bytes};
use crate::volumes::{DriverOptions, VolumeBackend};
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;
use rayos_base::failure::excerpt;
use rayos_base::sorted::SortedMap;
use rayos_compose::join_path;
use rayos_compose::model::{Mount, MountSource};
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};

const MOUNTS_MAX: usize = 128;
/// No valid source is as deep.
const DEPTH_MAX: usize = 512;
pub const WORKING_DIRECTORY_LABEL: &str = "com.docker.compose.project.working_dir";
/// Followed by the target of a bind mount, this is a label whose value is the source as the Compose file spells it.
pub(crate) const SPELLING_LABEL_PREFIX: &str = "com.docker.compose.source:";

pub struct MountRequest {
    /// The source of a bind mount is as a Compose file would have it.
    pub mount: Mount,
    /// The source as the client knows it.
    pub source: String,
    /// The options of an entry of `Binds`.
    pub mode: String,
    pub propagation: String,
    /// For a volume that does not exist yet.
    pub labels: Vec<(String, String)>,
    pub driver_options: DriverOptions,
}

impl MountRequest {
    pub fn is_in_working_directory(&self) -> bool {
        matches!(&self.mount.source, MountSource::Bind(path) if !path.starts_with(['/', '~']) && !path.starts_with(".."))
    }
}

pub struct VolumesFrom {
    pub container: String,
    pub is_read_only: bool,
}

#[derive(Default)]
pub struct MountRequests {
    pub mounts: Vec<MountRequest>,
    /// Paths with their options.
    pub tmpfs: Vec<(String, String)>,
    pub volumes_from: Vec<VolumesFrom>,
    /// These get an anonymous volume, unless something else is mounted there.
    pub declared_paths: Vec<String>,
    pub driver: String,
    /// Empty unless the client is Compose.
    pub working_directory: String,
    /// The sources that the request's labels give for bind mounts, by the target.
    labelled_spellings: SortedMap<String, String>,
}

impl MountRequests {
    pub fn parse(body: &Value) -> Result<Self, ApiError> {
        let host = field(body, "HostConfig");
        let mut all = Self {
            driver: text(host, "VolumeDriver")?.into(),
            working_directory: text(field(body, "Labels"), WORKING_DIRECTORY_LABEL)?.into(),
            ..Self::default()
        };

        for (key, source) in pairs(body, "Labels")? {
            if let Some(target) = key.strip_prefix(SPELLING_LABEL_PREFIX) {
                all.labelled_spellings
                    .insert(target.into(), join_path("", &source));
            }
        }

        for bind in texts(host, "Binds")? {
            all.mounts.push(all.parse_bind(&bind)?);
        }
        for mount in list(host, "Mounts")? {
            all.mounts.push(all.parse_mount(mount)?);
        }
        for (path, options) in pairs(host, "Tmpfs")? {
            all.tmpfs.push((absolute_path(&path)?, options));
        }

        for entry in texts(host, "VolumesFrom")? {
            let (container, mode) = entry.split_once(':').unwrap_or((&entry, "rw"));
            if !matches!(mode, "ro" | "rw") {
                return Err(invalid("mode", mode, "ro or rw"));
            }
            all.volumes_from.push(VolumesFrom {
                container: container.into(),
                is_read_only: mode == "ro",
            });
        }

        for (path, _) in field(body, "Volumes").as_object().into_iter().flatten() {
            all.declared_paths.push(absolute_path(path)?);
        }

        if all.targets().count() + all.volumes_from.len() + all.declared_paths.len() > MOUNTS_MAX {
            return Err(ApiError::bad_request(format!(
                "too many mounts (at most {MOUNTS_MAX})"
            )));
        }
        for (index, target) in all.targets().enumerate() {
            if all.targets().take(index).any(|it| it == target) {
                return Err(ApiError::bad_request(format!(
                    "Duplicate mount point: {target}"
                )));
            }
        }
        Ok(all)
    }

    pub fn targets(&self) -> impl Iterator<Item = &String> {
        let mounted = self.mounts.iter().map(|it| &it.mount.target);
        mounted.chain(self.tmpfs.iter().map(|(path, _)| path))
    }

    /// How else the Compose file may spell a source that its client has made absolute.
    pub fn spellings(&self, mount: &Mount) -> Vec<String> {
        if let Some(spelling) = self.labelled_spellings.get(&mount.target) {
            return Vec::from([spelling.clone()]);
        }

        let directory = unix_path(&self.working_directory);
        let path = match &mount.source {
            MountSource::Bind(path) if path.starts_with('/') && !directory.is_empty() => path,
            _ => return Vec::new(),
        };
        let [from, to] = [&directory, path].map(|it| {
            Vec::from_iter(
                it.split('/')
                    .filter(|name| !name.is_empty())
                    .take(DEPTH_MAX),
            )
        });
        let common = from.iter().zip(&to).take_while(|(a, b)| a == b).count();
        let mut spellings = Vec::new();
        if let Some(home) = home_depth(&from).filter(|it| *it <= common) {
            spellings.push(join_path("~", &to[home..].join("/")));
        }
        let up = "../".repeat(from.len() - common);
        spellings.push(join_path(&up, &to[common..].join("/")));
        spellings
    }

    /// Parses `[SOURCE:]TARGET[:OPTIONS]`.
    fn parse_bind(&self, bind: &str) -> Result<MountRequest, ApiError> {
        // In `c:/data`, the letter is a volume.
        let has_drive = starts_with_drive(bind) && bind[2..].contains(":/");
        let (source, rest) = match bind.match_indices(':').nth(usize::from(has_drive)) {
            Some((index, _)) => (&bind[..index], &bind[index + 1..]),
            None => ("", bind),
        };
        let (target, mode) = rest.split_once(':').unwrap_or((rest, ""));
        let kind = if has_drive || source.starts_with('/') {
            "bind"
        } else {
            "volume"
        };
        let mut request = self.request(kind, source, target)?;
        request.mode = mode.into();
        for option in mode.split(',') {
            match option {
                "ro" => request.mount.is_read_only = true,
                "nocopy" => request.mount.is_nocopy = true,
                "private" | "rprivate" | "shared" | "rshared" | "slave" | "rslave" => {
                    request.propagation = option.into()
                }
                // These are for SELinux and macOS.
                "" | "rw" | "z" | "Z" | "cached" | "delegated" | "consistent" => {}
                _ => return Err(invalid("mode", mode, "ro, rw or nocopy")),
            }
        }
        Ok(request)
    }

    fn parse_mount(&self, object: &Value) -> Result<MountRequest, ApiError> {
        let mut request = self.request(
            text(object, "Type")?,
            text(object, "Source")?,
            text(object, "Target")?,
        )?;
        request.mount.is_read_only = flag(object, "ReadOnly")?;
        request.propagation = text(field(object, "BindOptions"), "Propagation")?.into();

        let volume = field(object, "VolumeOptions");
        let driver = field(volume, "DriverConfig");
        request.driver_options = pairs(driver, "Options")?.into_iter().collect();
        VolumeBackend::parse(text(driver, "Name")?, &request.driver_options)?;
        request.labels = pairs(volume, "Labels")?;
        request.mount.is_nocopy = flag(volume, "NoCopy")?;
        request.mount.subpath = join_path("", text(volume, "Subpath")?);
        if request.mount.subpath.contains(':') {
            return Err(invalid(
                "subpath",
                &request.mount.subpath,
                "a path without a colon",
            ));
        }

        if let MountSource::Tmpfs { size, mode } = &mut request.mount.source {
            let options = field(object, "TmpfsOptions");
            *size = u64::try_from(number(options, "SizeBytes")?)
                .ok()
                .filter(|it| *it > 0);
            *mode = u32::try_from(number(options, "Mode")?)
                .ok()
                .filter(|it| *it > 0);
            if !list(options, "Options")?.is_empty() {
                return Err(ApiError::bad_request(
                    "TmpfsOptions.Options is not supported; use --tmpfs PATH:OPTIONS",
                ));
            }
        }
        Ok(request)
    }

    fn request(&self, kind: &str, source: &str, target: &str) -> Result<MountRequest, ApiError> {
        let mount = Mount {
            source: match (kind, source) {
                // `Mount::refusal` has the better advice for this source.
                ("bind", "/") => MountSource::Bind(source.into()),
                ("bind", _) => {
                    MountSource::Bind(self.relative_source(absolute_path(&unix_path(source))?))
                }
                ("volume", "") => MountSource::Anonymous,
                ("volume", _) => MountSource::Volume(source.into()),
                ("tmpfs", "") => MountSource::Tmpfs {
                    size: None,
                    mode: None,
                },
                _ => {
                    return Err(invalid(
                        "mount type",
                        kind,
                        "volume, bind, or tmpfs without a source",
                    ));
                }
            },
            target: absolute_path(target)?,
            is_read_only: false,
            subpath: String::new(),
            is_nocopy: false,
        };

        Ok(MountRequest {
            mount,
            source: source.into(),
            mode: String::new(),
            propagation: String::new(),
            labels: Vec::new(),
            driver_options: DriverOptions::new(),
        })
    }

    fn relative_source(&self, path: String) -> String {
        let directory = unix_path(&self.working_directory);
        let directory = directory.trim_end_matches('/');
        match path.strip_prefix(directory) {
            Some("") => String::new(),
            Some(rest) if rest.starts_with('/') && !directory.is_empty() => rest[1..].into(),
            _ => path,
        }
    }
}

/// Returns how many of the names in a path make up a user's home directory, if the path seems to lie in one.
fn home_depth(names: &[&str]) -> Option<usize> {
    match names {
        ["root", ..] => Some(1),
        ["home" | "Users", ..] => Some(2),
        [_, "Users", ..] => Some(3),
        _ => None,
    }
}

/// The reverse of `MountRequests::spellings`. `subpath` is where `schedule apply` keeps a source such as `../x` or
/// `~/x`. Returns the path that Compose sends for that source when it runs in `working_directory`.
pub fn client_path(working_directory: &str, subpath: &str) -> Option<String> {
    let directory = unix_path(working_directory);
    let mut names = Vec::from_iter(directory.split('/').filter(|it| !it.is_empty()));
    let mut rest = subpath.split('/').peekable();

    match rest.next()? {
        "_home" => names.truncate(home_depth(&names)?),
        "_parent" => names.truncate(names.len().saturating_sub(1)),
        _ => return None,
    }
    while rest.next_if_eq(&"_parent").is_some() {
        names.pop();
    }

    names.extend(rest);
    Some(format!("/{}", names.join("/")))
}

/// The mounts of a container as its client has written them.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(default, rename_all = "kebab-case")]
pub struct RequestedMounts {
    /// `Binds`, each as `[SOURCE:]TARGET[:OPTIONS]`.
    #[serde(skip_serializing_if = "is_default")]
    binds: Vec<String>,
    /// `Mounts`.
    #[serde(skip_serializing_if = "is_default")]
    entries: Vec<MountEntry>,
    /// `Tmpfs`: paths with their options.
    #[serde(skip_serializing_if = "is_default")]
    tmpfs: SortedMap<String, String>,
    /// `VolumesFrom`, each as `CONTAINER[:MODE]`.
    #[serde(skip_serializing_if = "is_default")]
    volumes_from: Vec<String>,
    /// `VolumeDriver`.
    #[serde(skip_serializing_if = "is_default")]
    driver: String,
    /// The keys of `Config.Volumes`.
    #[serde(skip_serializing_if = "is_default")]
    pub declared_paths: Vec<String>,
}

/// An entry of `HostConfig.Mounts`.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
struct MountEntry {
    /// A volume or a path. It is empty for an anonymous volume and for a tmpfs.
    #[serde(skip_serializing_if = "is_default")]
    source: String,
    /// The other fields of the entry.
    fields: JsonText,
}

impl RequestedMounts {
    pub fn parse(body: &Value) -> Result<Self, ApiError> {
        let host = field(body, "HostConfig");
        let mut entries = Vec::new();
        for object in list(host, "Mounts")? {
            entries.push(MountEntry::parse(object)?);
        }

        let declared = field(body, "Volumes").as_object().into_iter().flatten();
        Ok(Self {
            binds: texts(host, "Binds")?,
            entries,
            tmpfs: SortedMap::from_iter(pairs(host, "Tmpfs")?),
            volumes_from: texts(host, "VolumesFrom")?,
            driver: text(host, "VolumeDriver")?.into(),
            declared_paths: Vec::from_iter(declared.map(|(path, _)| path.clone())),
        })
    }

    /// Whether the client has mounted a volume by this name.
    pub fn names_volume(&self, name: &str) -> bool {
        let mut binds = self.binds.iter().filter_map(|it| it.split_once(':'));
        binds.any(|(source, _)| source == name) || self.entries.iter().any(|it| it.source == name)
    }

    /// Returns the entries of `Binds` and `Mounts`, so that inspect can show their sources and modes.
    pub fn requests(&self) -> Vec<MountRequest> {
        let parser = MountRequests::default();
        let binds = self.binds.iter().map(|it| parser.parse_bind(it));
        let entries = self
            .entries
            .iter()
            .map(|it| parser.parse_mount(&it.to_json()));
        binds.chain(entries).flatten().collect()
    }

    /// Adds the fields for mounts to the `HostConfig` of inspect.
    pub fn describe(&self, host: &mut Value) {
        let entries = Vec::from_iter(self.entries.iter().map(MountEntry::to_json));
        host["Binds"] = list_or_null(self.binds.clone());
        host["Mounts"] = list_or_null(entries);
        host["Tmpfs"] = pairs_or_null(&self.tmpfs);
        host["VolumesFrom"] = list_or_null(self.volumes_from.clone());
        host["VolumeDriver"] = self.driver.as_str().into();
    }

    pub(crate) fn size_bytes(&self) -> usize {
        let mut bytes = map_bytes(&self.tmpfs) + self.driver.len();
        for texts in [&self.binds, &self.volumes_from, &self.declared_paths] {
            bytes += texts.iter().map(|it| text_bytes(it)).sum::<usize>();
        }
        for entry in &self.entries {
            bytes += text_bytes(&entry.source) + text_bytes(entry.fields.as_str());
        }
        bytes
    }
}

impl MountEntry {
    fn parse(object: &Value) -> Result<Self, ApiError> {
        let source = text(object, "Source")?;
        let mut fields = Map::new();
        for (key, value) in object.as_object().into_iter().flatten() {
            if source.is_empty() || !key.eq_ignore_ascii_case("Source") {
                fields.insert(key.clone(), value.clone());
            }
        }
        Ok(Self {
            source: source.into(),
            fields: JsonText::new(&Value::Object(fields)),
        })
    }

    fn to_json(&self) -> Value {
        let mut entry = self.fields.to_value();
        if let Value::Object(fields) = &mut entry
            && !self.source.is_empty()
        {
            fields.insert("Source".into(), self.source.as_str().into());
        }
        entry
    }
}

fn starts_with_drive(path: &str) -> bool {
    matches!(path.as_bytes(), [letter, b':', b'/' | b'\\', ..] if letter.is_ascii_alphabetic())
}

/// Turns `C:\a` into `/c/a`, as `COMPOSE_CONVERT_WINDOWS_PATHS` does.
pub(crate) fn unix_path(path: &str) -> String {
    if !starts_with_drive(path) {
        return path.into();
    }
    let drive = path[..1].to_ascii_lowercase();
    format!("/{drive}{}", path[2..].replace('\\', "/"))
}

fn absolute_path(path: &str) -> Result<String, ApiError> {
    let clean = join_path("", path);
    if !clean.starts_with('/') || clean == "/" || clean.contains([':', '\0']) {
        return Err(invalid(
            "mount path",
            path,
            "an absolute path below /, without a colon",
        ));
    }
    Ok(clean)
}

fn invalid(what: &str, text: &str, expected: &str) -> ApiError {
    ApiError::bad_request(format!(
        "invalid {what} \"{}\"; expected {expected}",
        excerpt(text)
    ))
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn sources_below_the_working_directory_are_relative() {
        let body = json!({
            "Labels": { WORKING_DIRECTORY_LABEL: "/a/shop" },
            "HostConfig": {
                "Binds": ["/a/shop:/1", "/a/shop/x/:/2:ro,z", "/a/shop2:/3", "/a/shop/../y:/4"],
                "Mounts": [{ "Type": "bind", "Source": "/a/shop/key", "Target": "/run/secrets/key" }],
            },
        });
        let mounts = MountRequests::parse(&body).unwrap().mounts;
        assert_eq!(
            Vec::from_iter(mounts.into_iter().map(|it| it.mount.source)),
            ["", "x", "/a/shop2", "/a/y", "key"].map(|it| MountSource::Bind(it.into()))
        );
    }

    #[test]
    fn windows_finds_the_same_sources() {
        for (bind, source) in [
            (r"C:\my shop\a\b c:/1:ro", MountSource::Bind("a/b c".into())),
            ("/c/my shop/a:/1", MountSource::Bind("a".into())),
            ("D:/a:/1", MountSource::Bind("/d/a".into())),
            ("c:/1:ro", MountSource::Volume("c".into())),
        ] {
            let request = in_directory(r"C:\my shop").parse_bind(bind).unwrap();
            assert_eq!(request.mount.source, source);
        }
    }

    #[test]
    fn an_outer_source_may_have_been_relative() {
        let requests = in_directory(r"C:\Users\al\src\shop");
        let spellings = |bind| requests.spellings(&requests.parse_bind(bind).unwrap().mount);
        assert_eq!(spellings(r"C:\Users\al\src\db:/1"), ["~/src/db", "../db"]);
        assert_eq!(spellings(r"C:\Users\bo:/1"), ["../../../bo"]);
        assert!(spellings(r"C:\Users\al\src\shop\db:/1").is_empty());
    }

    #[test]
    fn a_relative_source_leads_to_the_path_that_compose_has_sent() {
        for (directory, subpath, path) in [
            ("/srv/shop", "_parent/db", Some("/srv/db")),
            ("/srv/shop", "_parent/_parent/_parent/db", Some("/db")),
            (r"C:\Users\al\src\shop", "_home/db", Some("/c/Users/al/db")),
            ("/srv/shop", "_home/db", None),
            ("/srv/shop", "db", None),
            ("/srv/shop", "/db", None),
        ] {
            assert_eq!(client_path(directory, subpath).as_deref(), path);
        }
    }

    #[test]
    fn stored_mounts_come_back_as_they_were_written() {
        let host = json!({
            "Binds": ["data:/a/:ro,z"],
            "Mounts": [
                { "Type": "volume", "Source": "logs", "Target": "/b", "VolumeOptions": { "Labels": null } },
                { "Type": "tmpfs", "Source": null, "Target": "/c", "ReadOnly": false },
            ],
            "Tmpfs": { "/d": "" },
            "VolumesFrom": null,
            "VolumeDriver": "",
        });
        let parsed = RequestedMounts::parse(&json!({ "HostConfig": host })).unwrap();
        let stored = serde_json::to_string(&parsed).unwrap();
        let requested: RequestedMounts = serde_json::from_str(&stored).unwrap();

        let mut shown = Value::Null;
        requested.describe(&mut shown);
        assert_eq!(shown, host);
        assert_eq!(requested.requests()[0].mode, "ro,z");
        let names = ["data", "logs", "dat"].map(|it| requested.names_volume(it));
        assert_eq!(names, [true, true, false]);
    }

    fn in_directory(path: &str) -> MountRequests {
        MountRequests {
            working_directory: path.into(),
            ..MountRequests::default()
        }
    }

    #[test]
    fn what_cannot_be_honoured_is_refused() {
        for host in [
            json!({ "Binds": ["a:/a:rx"] }),
            json!({ "Binds": ["a:a"] }),
            json!({ "Binds": ["a:/a"], "Tmpfs": { "/a/": "" } }),
            json!({ "Mounts": [{ "Type": "image", "Source": "a", "Target": "/a" }] }),
            json!({ "Mounts": [{ "Type": "volume", "Target": "/a:external" }] }),
            json!({ "Mounts": [{ "Type": "volume", "Target": "/a",
                "VolumeOptions": { "DriverConfig": { "Options": { "type": "nfs" } } } }] }),
        ] {
            assert!(
                MountRequests::parse(&json!({ "HostConfig": host })).is_err(),
                "{host}"
            );
        }
    }
}
