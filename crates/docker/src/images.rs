//! Docker's formats for images, pulls and logins.

use crate::json::{parse, text};
use crate::time::{parse_time, rfc3339};
use crate::{ApiError, Filters};
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;
use base64ct::{Base64UrlUnpadded, Encoding};
use rayos_base::digest::{Digest, Hex};
use rayos_base::failure::excerpt;
use rayos_base::wall_time::WallTime;
use serde_json::{Value, json};

/// Bounds the work of matching. No name is longer.
const PATTERNS_BYTES_MAX: usize = 512;

#[derive(Default)]
pub struct ImageDetails {
    pub id: Digest,
    pub tags: Vec<String>,
    pub repo_digests: Vec<String>,
    /// The OCI configuration. It comes from outside, so any field may have any type.
    pub config: Value,
    /// As stored, which for a pulled image is compressed.
    pub layer_sizes: Vec<u64>,
    pub container_count: usize,
}

pub fn digest_text(digest: &Digest) -> String {
    format!("sha256:{}", Hex(digest))
}

fn text_of(value: &Value) -> &str {
    value.as_str().unwrap_or_default()
}

fn created_secs(object: &Value) -> u64 {
    parse_time(text_of(&object["created"])).map_or(0, |it| it.as_secs())
}

/// Returns a name without its tag or digest.
pub fn repository(name: &str) -> &str {
    let name = name.split('@').next().unwrap_or_default();
    match name.rsplit_once(':') {
        Some((repository, tag)) if !tag.contains('/') => repository,
        _ => name,
    }
}

/// Joins the parameters that name an image. The tag may be a digest.
pub fn join_reference(name: &str, tag: Option<&str>) -> String {
    let Some(tag) = tag else {
        return name.into();
    };
    let separator = if tag.contains(':') { '@' } else { ':' };
    format!("{}{separator}{tag}", repository(name))
}

/// Supports `*` and `?`, neither of which matches a slash.
fn matches_glob(pattern: &str, name: &str) -> bool {
    // Whether the pattern so far matches that many bytes of the name.
    let mut ends = alloc::vec![false; name.len() + 1];
    ends[0] = true;
    for symbol in pattern.bytes() {
        if symbol == b'*' {
            for (index, byte) in name.bytes().enumerate() {
                ends[index + 1] |= ends[index] && byte != b'/';
            }
            continue;
        }
        for (index, byte) in name.bytes().enumerate().rev() {
            let is_match = symbol == byte || (symbol == b'?' && byte != b'/');
            ends[index + 1] = ends[index] && is_match;
        }
        ends[0] = false;
    }
    ends[name.len()]
}

impl ImageDetails {
    pub fn size(&self) -> u64 {
        self.layer_sizes.iter().sum()
    }

    pub fn created_secs(&self) -> u64 {
        created_secs(&self.config)
    }

    pub fn is_dangling(&self) -> bool {
        self.tags.is_empty() && self.repo_digests.is_empty()
    }

    /// Applies `label` and `until`.
    pub fn matches(&self, filters: &Filters, now: Option<WallTime>) -> Result<bool, ApiError> {
        let until = filters.until(now)?;
        if until.is_some_and(|it| self.created_secs() >= it.as_secs()) {
            return Ok(false);
        }
        Ok(filters.matches_labels(|key| self.config["config"]["Labels"][key].as_str()))
    }

    /// Keeps the names that match one of the patterns, and returns whether any is left. No pattern keeps all.
    pub fn retain_names(&mut self, patterns: &[&str]) -> Result<bool, ApiError> {
        if patterns.is_empty() {
            return Ok(true);
        }
        if patterns.join(" ").len() > PATTERNS_BYTES_MAX {
            return Err(ApiError::bad_request("the filter 'reference' is too long"));
        }
        for names in [&mut self.tags, &mut self.repo_digests] {
            names.retain(|name| {
                patterns.iter().any(|pattern| {
                    matches_glob(pattern, name) || matches_glob(pattern, repository(name))
                })
            });
        }
        Ok(!self.is_dangling())
    }

    /// Leaves out what may quote the secrets of a build.
    pub fn redact(&mut self) {
        if let Some(environment) = self.config.pointer_mut("/config/Env") {
            *environment = Value::Null;
        }
    }

    pub fn summary(&self) -> Value {
        // A label of another type would make a Go client reject the whole list.
        let mut labels = self.config["config"]["Labels"]
            .as_object()
            .cloned()
            .unwrap_or_default();
        labels.retain(|_, value| value.is_string());
        json!({
            "Id": digest_text(&self.id),
            "ParentId": "",
            "RepoTags": self.tags,
            "RepoDigests": self.repo_digests,
            "Created": self.created_secs(),
            "Size": self.size(),
            "SharedSize": -1,
            "Labels": labels,
            "Containers": self.container_count,
        })
    }

    pub fn inspect(&self) -> Value {
        let image = &self.config;
        let mut config = image["config"].as_object().cloned().unwrap_or_default();
        for key in ["Cmd", "Entrypoint", "Env", "Labels", "Volumes"] {
            config.entry(key).or_insert(Value::Null);
        }
        for key in ["User", "WorkingDir"] {
            config.entry(key).or_insert(Value::from(""));
        }
        json!({
            "Id": digest_text(&self.id),
            "RepoTags": self.tags,
            "RepoDigests": self.repo_digests,
            "Parent": "",
            "Comment": text_of(&image["comment"]),
            "Created": rfc3339(parse_time(text_of(&image["created"]))),
            "Author": text_of(&image["author"]),
            "Config": config,
            "Architecture": text_of(&image["architecture"]),
            "Os": text_of(&image["os"]),
            "Size": self.size(),
            "RootFS": {"Type": "layers", "Layers": image["rootfs"]["diff_ids"]},
            "Metadata": {"LastTagTime": rfc3339(None)},
        })
    }

    pub fn history(&self) -> Value {
        let mut sizes = self.layer_sizes.iter().copied();
        let mut steps = Vec::new();
        for step in self.config["history"].as_array().into_iter().flatten() {
            let size = match step["empty_layer"] {
                Value::Bool(true) => None,
                _ => sizes.next(),
            };
            steps.push(history_step(step, size.unwrap_or(0)));
        }
        steps.extend(sizes.map(|size| history_step(&Value::Null, size)));
        steps.reverse();
        if let Some(newest) = steps.first_mut() {
            newest["Id"] = digest_text(&self.id).into();
            newest["Tags"] = json!(self.tags);
        }
        Value::Array(steps)
    }
}

fn history_step(step: &Value, size: u64) -> Value {
    json!({
        "Id": "<missing>",
        "Created": created_secs(step),
        "CreatedBy": text_of(&step["created_by"]),
        "Tags": null,
        "Size": size,
        "Comment": text_of(&step["comment"]),
    })
}

/// Clients print it as `TAG: Pulling from REPOSITORY`.
pub fn pull_heading(name: &str) -> Value {
    let version = name.split_once('@').or(name.rsplit_once(':'));
    json!({
        "status": format!("Pulling from {}", repository(name)),
        "id": version.map(|(_, it)| it),
    })
}

/// A line about a layer in the stream of a pull.
pub fn layer_status(layer: &Digest, status: &str) -> Value {
    json!({"status": status, "id": format!("{}", Hex(&layer[..6])), "progressDetail": {}})
}

pub fn layer_progress(layer: &Digest, current: u64, total: u64) -> Value {
    if current == total {
        return layer_status(layer, "Download complete");
    }
    let mut line = layer_status(layer, "Downloading");
    line["progressDetail"] = json!({"current": current, "total": total});
    line
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum ImagePlatform {
    Linux,
    Wasm,
}

impl ImagePlatform {
    pub fn parse(text: &str) -> Result<Self, ApiError> {
        match text {
            "linux" | "amd64" | "linux/amd64" | "linux/amd64/v1" | "linux/x86_64" => {
                Ok(Self::Linux)
            }
            "wasi/wasm" | "wasi/wasm32" | "wasip1/wasm" | "wasip2/wasm" => Ok(Self::Wasm),
            _ => Err(ApiError::bad_request(format!(
                "invalid platform {}; a node runs linux/amd64 and wasi/wasm",
                excerpt(text)
            ))),
        }
    }
}

/// Returns the `USER:PASSWORD` of an `AuthConfig`, or `None` if it is anonymous.
pub fn login_of(auth: &Value) -> Result<Option<String>, ApiError> {
    for token in ["identitytoken", "registrytoken"] {
        if !text(auth, token)?.is_empty() {
            return Err(ApiError::unsupported(
                "tokens are not supported; run docker login with a user and a password",
            ));
        }
    }
    let user = text(auth, "username")?;
    let password = text(auth, "password")?;
    Ok((!user.is_empty()).then(|| format!("{user}:{password}")))
}

/// The same for the header `X-Registry-Auth`. No error quotes it.
pub fn login_of_header(header: &str) -> Result<Option<String>, ApiError> {
    let encoded = header
        .trim_end_matches('=')
        .replace('+', "-")
        .replace('/', "_");
    let bytes = Base64UrlUnpadded::decode_vec(&encoded);
    let bytes = bytes.map_err(|_| ApiError::bad_request("invalid X-Registry-Auth header"))?;
    login_of(&parse(&bytes)?)
}

/// Returns the host of an `AuthConfig`.
pub fn server_of(auth: &Value) -> Result<&str, ApiError> {
    let address = text(auth, "serveraddress")?;
    let address = address.split_once("://").map_or(address, |(_, rest)| rest);
    Ok(address
        .split('/')
        .next()
        .filter(|it| !it.is_empty())
        .unwrap_or("docker.io"))
}

/// Builds the object `config` from the Dockerfile instructions of `docker import --change`.
pub fn parse_changes(changes: &[&str]) -> Result<Value, ApiError> {
    let mut config = json!({});
    let mut environment = Vec::new();
    for change in changes {
        let (instruction, value) = change.trim().split_once(' ').unwrap_or_default();
        let value = value.trim();
        let is_plain = !value.contains([' ', '\n', '"', '\'', '$', '\\', '[']);
        match (
            instruction.to_ascii_uppercase().as_str(),
            value.split_once('='),
        ) {
            ("CMD", _) => config["Cmd"] = parse_command(value),
            ("ENTRYPOINT", _) => config["Entrypoint"] = parse_command(value),
            ("USER", _) if is_plain => config["User"] = value.into(),
            ("WORKDIR", _) if is_plain => config["WorkingDir"] = value.into(),
            ("ENV", Some(_)) if is_plain => environment.push(value),
            ("LABEL", Some((key, label))) if is_plain => config["Labels"][key] = label.into(),
            _ => {
                return Err(ApiError::bad_request(format!(
                    "unsupported change \"{}\"; use CMD, ENTRYPOINT, or one plain word after USER, WORKDIR, ENV or LABEL",
                    excerpt(change)
                )));
            }
        }
    }
    config["Env"] = json!(environment);
    Ok(config)
}

fn parse_command(command: &str) -> Value {
    let words = parse(command.as_bytes()).ok().filter(Value::is_array);
    words.unwrap_or_else(|| json!(["/bin/sh", "-c", command]))
}

/// The OCI configuration of an imported image.
pub fn imported_config(
    config: &Value,
    layer: &Digest,
    now: Option<WallTime>,
    comment: &str,
) -> Value {
    json!({
        "os": "linux",
        "architecture": "amd64",
        "created": rfc3339(now),
        "comment": comment,
        "config": config,
        "rootfs": {"type": "layers", "diff_ids": [digest_text(layer)]},
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_reference_filter_matches_whole_components() {
        for (pattern, kept) in [
            ("app", "app:1"),
            ("a*:?", "app:1"),
            ("*/app", "a:5000/app:2"),
            ("ap", ""),
        ] {
            let mut image = ImageDetails {
                tags: ["app:1", "a:5000/app:2"].map(String::from).into(),
                ..ImageDetails::default()
            };
            assert_eq!(image.retain_names(&[pattern]), Ok(!kept.is_empty()));
            assert_eq!(image.tags.join(" "), kept);
        }
    }

    #[test]
    fn a_port_is_not_a_tag() {
        assert_eq!(join_reference("a:5000/b", Some("1")), "a:5000/b:1");
        assert_eq!(join_reference("b:1", Some("sha256:0")), "b@sha256:0");
    }

    #[test]
    fn history_gives_sizes_only_to_steps_with_a_layer() {
        let image = ImageDetails {
            config: json!({"history": [{}, {"empty_layer": true}, {}]}),
            layer_sizes: [1, 2].into(),
            ..ImageDetails::default()
        };
        let sizes = [0, 1, 2_usize].map(|index| image.history()[index]["Size"].as_u64());
        assert_eq!(sizes, [2, 0, 1].map(Some));
    }

    #[test]
    fn an_empty_login_is_anonymous() {
        for header in ["", "e30=", "bnVsbA=="] {
            assert_eq!(login_of_header(header), Ok(None));
        }
    }

    #[test]
    fn a_change_is_applied_or_refused() {
        let config = parse_changes(&[r#"CMD ["a"]"#, "entrypoint b c", "ENV A=1"]).unwrap();
        assert_eq!(
            config,
            json!({"Cmd": ["a"], "Entrypoint": ["/bin/sh", "-c", "b c"], "Env": ["A=1"]})
        );
        for change in ["ENV A=$B", "RUN a", "USER"] {
            assert!(parse_changes(&[change]).is_err(), "{change}");
        }
    }
}
