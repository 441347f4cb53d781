//! `backup files`: reads files from a backup of a Linux container's volume.
//!
//! It only reads the repository, so it takes no lock, and may run beside a backup.

use super::commands::{ACCESS, BackupOptions, SELECT};
use super::{NO_BACKUP, backend};
use crate::subsystem::*;
use crate::workloads::containers::linux::fetch::{
    FETCH_TIMEOUT, FileFetch, is_ext4_volume, possible_names, unknown_name,
};
use crate::workloads::containers::linux::overlay::{BlockRead, BlockSource, OverlayDisk};
use alloc::boxed::Box;
use alloc::collections::{BTreeMap, BTreeSet};
use alloc::format;
use alloc::rc::Rc;
use alloc::string::String;
use alloc::vec::Vec;
use core::ops::Range;
use rayos_backup::{Manifest, Repository, Result, Section, SectionKind, VolumeImage};
use rayos_base::time::Duration;
use rayos_init_protocol::archive::FetchOperation;

/// Outlasts a reboot of the router. A read is tried twice within `FETCH_TIMEOUT`.
const RETRY_TIMEOUT: Duration = Duration::from_secs(15 * 60);
const LOCATION: Argument = required("LOCATION", ArgumentKind::Text);
const PATH: Argument = required("PATH", ArgumentKind::Text);

pub(super) const COMMANDS: CommandTable = &[extend_command(
    "backup",
    actions! {
        "files list" [LOCATION, optional("PATH", ArgumentKind::Text), options_of!(ACCESS, SELECT)]
            "list a folder such as shop_data/2026, or the volumes",
            ADMINISTER_FROM_FILE, mutating(|call, cx, _| fetch(call, cx, FetchOperation::List));
        "files get" [LOCATION, PATH, options_of!(ACCESS, SELECT)] "send such a file of a backup to an SSH client",
            ADMINISTER_FROM_FILE, mutating(|call, cx, _| fetch(call, cx, FetchOperation::Get));
        "files export" [LOCATION, PATH, options_of!(ACCESS, SELECT)] "send such a file or folder as a tar archive",
            ADMINISTER_FROM_FILE, mutating(|call, cx, _| fetch(call, cx, FetchOperation::Export));
    },
)];

struct SavedVolume {
    /// The number of its backup.
    number: u64,
    /// The node of a local volume.
    node: Option<u8>,
    size_bytes: u64,
    section: Section,
}

/// The Linux volumes in the newest backups. The distributed ones are those of the very newest. Each node saves its own
/// local volumes, so those come from the newest backup of each node.
struct SavedVolumes {
    own_node: u8,
    /// The nodes whose newest backup has been added.
    nodes: BTreeSet<u8>,
    by_name: BTreeMap<String, SavedVolume>,
}

impl BlockSource for VolumeImage {
    fn read_blocks(&mut self, blocks: Range<u64>) -> BlockRead<'_> {
        Box::pin(async move { self.read(blocks).await.map_err(Failure::from) })
    }
}

fn fetch(call: &Call, cx: &KernelContext, operation: FetchOperation) -> CommandResult {
    // The options are expected after the path, so leave its place empty if it is missing.
    let mut arguments = call.arguments.to_vec();
    if arguments.get(1).is_some_and(|it| it.starts_with("--")) {
        arguments.insert(1, "");
    }
    let call = Call {
        arguments: &arguments,
        ..*call
    };
    let path = String::from(call.text(1).unwrap_or_default());
    let mut options = BackupOptions::parse(&call, cx, &[ACCESS, SELECT])?;
    let mut volumes = SavedVolumes::new(cx.config.current().node());

    Ok(CommandOutcome::wait(
        FETCH_TIMEOUT,
        async move |mut task| {
            let fetch = FileFetch::new(&task, &path, operation)?;
            options.read_keys(&mut task).await?;
            let BackupOptions { target, keys, .. } = options;
            let repository =
                backend::open_for_download(&mut task, &target, keys, RETRY_TIMEOUT, &Rc::default())
                    .await?;
            let names = possible_names(&fetch.volume);
            Box::pin(volumes.search(&repository, options.restore.number, &names)).await?;
            if fetch.lists_volumes() {
                volumes.list(&mut task);
                return Ok(());
            }

            let Some(volume) = volumes.find(&names) else {
                let advice = "see backup files list, or add --id for an older backup";
                let known = volumes.by_name.keys().map(String::as_str);
                return Err(unknown_name("Linux volume", &fetch.volume, advice, known));
            };
            let image = VolumeImage::new(&repository, &volume.section);
            let disk = OverlayDisk::new(Box::new(image), volume.size_bytes);
            Box::pin(fetch.run(&mut task, disk)).await
        },
    ))
}

impl SavedVolumes {
    const fn new(own_node: u8) -> Self {
        Self {
            own_node,
            nodes: BTreeSet::new(),
            by_name: BTreeMap::new(),
        }
    }

    /// Adds the backup `wanted`. The default is all backups, newest first, until a volume with one of `names` is found.
    async fn search(
        &mut self,
        repository: &Repository,
        wanted: Option<u64>,
        names: &[String],
    ) -> Result {
        let numbers = match wanted {
            Some(number) => Vec::from([number]),
            None => repository.backups().await?,
        };

        let mut manifests = repository.manifests(&numbers);
        while let Some((number, manifest)) = manifests.next().await {
            if let Some(manifest) = manifest? {
                self.add(number, manifest);
            }
            let has_own = self.nodes.contains(&self.own_node);
            if self
                .find(names)
                .is_some_and(|it| it.node.is_none() || has_own)
            {
                break;
            }
        }

        if self.nodes.is_empty() {
            return Err(NO_BACKUP.into());
        }
        Ok(())
    }

    fn add(&mut self, number: u64, manifest: Manifest) {
        let is_newest = self.nodes.is_empty();
        if !self.nodes.insert(manifest.node) {
            return;
        }

        for section in manifest.sections {
            let (name, size_bytes, node) = match &section.kind {
                SectionKind::DistributedVolume(it) if is_newest => {
                    (it.name.clone(), it.bytes, None)
                }
                SectionKind::LocalVolume(it) => (it.name.clone(), it.bytes, Some(manifest.node)),
                _ => continue,
            };
            // Nodes may have unrelated local volumes of the same name. This node's own is preferred.
            let is_preferred = node == Some(self.own_node) || !self.by_name.contains_key(&name);
            if is_preferred && is_ext4_volume(&name) {
                let volume = SavedVolume {
                    number,
                    node,
                    size_bytes,
                    section,
                };
                self.by_name.insert(name, volume);
            }
        }
    }

    fn find(&self, names: &[String]) -> Option<&SavedVolume> {
        names.iter().find_map(|it| self.by_name.get(it))
    }

    fn list(&self, task: &mut TaskContext) {
        task.with_report(|report| {
            let mut table = report.table("volumes", columns![volume id location used_bytes]);
            for (name, volume) in &self.by_name {
                let location = match volume.node {
                    Some(node) => format!("node {node}"),
                    None => "distributed".into(),
                };
                let used_bytes = volume.section.data_bytes();
                table.row(cells! { name.as_str(), volume.number, location.as_str(), used_bytes });
            }
        });
    }
}
