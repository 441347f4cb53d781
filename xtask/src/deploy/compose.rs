//! Deploys a Compose file: uploads what has changed, and applies it.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, File};
use std::io::{BufRead, BufReader, Write};
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::sync::mpsc::{self, RecvTimeoutError};
use std::thread;
use std::time::Duration;

use anyhow::{Context, Result, bail};
use sha2::{Digest, Sha256};

use super::project::{FileRole, LocalProject};
use super::{Node, Report, text};
use crate::workspace::TempDir;

const MANIFEST: &str = ".rayos-deploy.json";
const PROGRESS_INTERVAL: Duration = Duration::from_secs(2);
const EMPTY_BODY: [&str; 4] = ["--request", "PUT", "--data-raw", ""];

/// The SHA-256 that each path had on the host when it was last deployed.
type DeployManifest = BTreeMap<String, String>;

pub(super) fn deploy(node: &Node, path: &Path, options: &[&str]) -> Result<()> {
    let profiles = match options {
        [] => None,
        ["--profile", profiles] => Some(*profiles),
        _ => bail!("only --profile PROFILES may follow a Compose file"),
    };
    let project = LocalProject::read(path, profiles)?;
    node.format_blank_disk()?;
    let report = if project.has_other_files() {
        upload(node, &project)?;
        let remote = format!("/projects/{}/{}", project.name, project.file_name);
        let words = [&[remote.as_str()], options].concat();
        with_progress(node, &project.name, || node.run("schedule/apply", &words))?
    } else {
        // The project's directory would need the Linux runtime.
        let mut url = format!("api/v1/schedule/apply/-?name={}", escape(&project.name));
        url.extend(profiles.map(|it| format!("&profile={}", escape(it))));
        with_progress(node, &project.name, || put_file(node, &url, path))?
    };
    let mut stdout = std::io::stdout();
    writeln!(stdout, "{}", report.text())?;
    for row in node.run("project/list", &[])?.rows("projects") {
        let ports = text(&row["ports"]);
        if text(&row["project"]) == project.name && !ports.is_empty() {
            writeln!(stdout, "published on every node: {ports}")?;
        }
    }
    Ok(())
}

fn upload(node: &Node, project: &LocalProject) -> Result<()> {
    eprintln!("updating /projects/{}", project.name);
    let url = url_of(project, MANIFEST);
    let answer = node.fetch(&url, &["--write-out", "\n%{http_code}"])?;
    let old: DeployManifest = match answer.stdout.rsplit_once('\n') {
        // Without a manifest, no mounted file is overwritten.
        Some((body, "200")) => serde_json::from_str(body).unwrap_or_default(),
        Some((_, "404")) => DeployManifest::new(),
        _ => bail!("cannot read {url}: {}{}", answer.stderr, answer.stdout),
    };
    let mut manifest = old.clone();
    let result = project.files.iter().try_for_each(|(name, role)| {
        upload_file(node, project, name, *role, &mut manifest)
            .with_context(|| format!("cannot upload {name}"))
    });
    // Even after an error, what has arrived must not be sent again.
    if manifest != old {
        let scratch = TempDir::new()?;
        let path = scratch.path().join(MANIFEST);
        fs::write(&path, serde_json::to_vec(&manifest)?)?;
        return result.and(put_file(node, &url, &path).map(drop));
    }
    result
}

fn upload_file(
    node: &Node,
    project: &LocalProject,
    name: &str,
    role: FileRole,
    manifest: &mut DeployManifest,
) -> Result<()> {
    let mut url = url_of(project, name);
    if role == FileRole::Absent {
        // The variables of a deleted file must no longer apply.
        if manifest.contains_key(name) {
            node.request(&url, &EMPTY_BODY)?;
            manifest.remove(name);
        }
        return Ok(());
    }

    let path = project.directory.join(name);
    let metadata = fs::metadata(&path)?;
    let digest = if metadata.is_dir() {
        String::new()
    } else {
        sha256(&path)?
    };

    let deployed = manifest.get(name);
    // Somebody else may have replaced the Compose file, and this one is to be applied.
    if deployed == Some(&digest) && name != project.file_name {
        return Ok(());
    }

    let keeps_existing = deployed.is_none() && role == FileRole::Mounted;
    let mode = metadata.mode() & 0o7777;
    url += &format!(
        "?mode={mode:o}&owner={}:{}&keep={keeps_existing}",
        metadata.uid(),
        metadata.gid()
    );

    let report = if metadata.is_dir() {
        node.request(&url, &EMPTY_BODY)?
    } else {
        put_file(node, &url, &path)?
    };

    eprintln!("{}", report.text());
    manifest.insert(name.into(), digest);
    Ok(())
}

fn put_file(node: &Node, url: &str, path: &Path) -> Result<Report> {
    node.request(url, &["--upload-file", &path.to_string_lossy()])
}

fn url_of(project: &LocalProject, name: &str) -> String {
    format!("projects/{}/{}", escape(&project.name), escape(name))
}

fn escape(text: &str) -> String {
    let mut escaped = String::new();
    for byte in text.bytes() {
        if byte.is_ascii_alphanumeric() || b"/-._".contains(&byte) {
            escaped.push(byte.into());
        } else {
            escaped += &format!("%{byte:02X}");
        }
    }
    escaped
}

fn sha256(path: &Path) -> Result<String> {
    let mut file = BufReader::new(File::open(path)?);
    let mut hasher = Sha256::new();
    while !file.fill_buf()?.is_empty() {
        hasher.update(file.buffer());
        file.consume(file.buffer().len());
    }
    Ok(String::from_iter(
        hasher.finalize().iter().map(|it| format!("{it:02x}")),
    ))
}

/// Prints what the node pulls, and the states of the project's replicas, while `apply` runs.
fn with_progress(
    node: &Node,
    project: &str,
    apply: impl FnOnce() -> Result<Report> + Send,
) -> Result<Report> {
    let (sender, receiver) = mpsc::channel();
    thread::scope(|scope| {
        scope.spawn(move || drop(sender.send(apply())));
        let mut shown = BTreeSet::new();
        loop {
            match receiver.recv_timeout(PROGRESS_INTERVAL) {
                Err(RecvTimeoutError::Timeout) => {}
                result => return result?,
            }
            if let Ok(lines) = progress(node, project) {
                lines
                    .difference(&shown)
                    .for_each(|line| eprintln!("{line}"));
                shown = lines;
            }
        }
    })
}

fn progress(node: &Node, project: &str) -> Result<BTreeSet<String>> {
    let images = node.run("containers/list", &[])?.text();
    let mut lines = BTreeSet::from_iter(images.lines().map(String::from));
    let prefix = project.replace('-', "--") + "-";
    for replica in node.run("schedule/containers", &[])?.rows("containers") {
        if text(&replica["name"]).starts_with(&prefix) {
            lines.insert(super::describe_replica(&replica));
        }
    }
    Ok(lines)
}
