//! `containers volumes`: lists volumes and their files, and copies them.

use super::copy::TreeAccess;
use super::mount::{LINUX_PREFIX, PREFIX, TIMEOUT, VolumeLocation};
use crate::storage::Storage;
use crate::subsystem::*;
use crate::workloads::containers::service::all_services;
use crate::workloads::containers::{Containers, Lookup};
use crate::workloads::name;
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;
use rayos_base::report::Report;
use rayos_base::sorted::SortedMap;
use rayos_volumes::VolumeOwner;
use rayos_wasi::InodeContent;

const VOLUME: Argument = required("VOLUME", ArgumentKind::Text);
const DIRECTORY: Argument = required("DIRECTORY", ArgumentKind::File);
const FILES_SHOWN_MAX: usize = 200;

pub(crate) const COMMANDS: CommandTable = &[extend_command(
    "containers",
    actions! {
        "volumes" [] "list volumes; the storage command knows them as fs.NAME or ext4.NAME", READ_ONLY, read_only(list);
        "volumes show" [VOLUME, optional("PATH", ArgumentKind::Text)]
            "list the files in a directory of a volume", DISK_READ, mutating(show);
        "volumes import" [VOLUME, DIRECTORY]
            "copy the files of a directory of ls into a volume", ADMINISTER_TO_FILE, mutating(import);
        "volumes export" [VOLUME, DIRECTORY]
            "copy the files of a volume into a new directory of ls", ADMINISTER_TO_FILE, mutating(export);
    },
)];

fn list(_: &Call, cx: &KernelContext, report: &mut Report) -> Result<(), Failure> {
    let containers = cx.get::<Containers>().table.listed().map(|it| &it.settings);
    let services = Vec::from_iter(all_services(cx.config.current()));
    let mut users = SortedMap::<&str, Vec<&str>>::new();
    for user in containers.filter(|it| !it.is_scheduled()).chain(&services) {
        for volume in user.spec.mounts.volume_names() {
            let names = users.entry(volume.as_str()).or_default();
            names.push(user.name.as_str());
        }
    }

    let mut table = report.table("volumes", columns![volume location used_bytes used_by]);
    let mut add = |name: &str, location: &str, used_bytes: u64| {
        if let Some(name) = name
            .strip_prefix(PREFIX)
            .or(name.strip_prefix(LINUX_PREFIX))
        {
            let used_by = users.get(name).map(|it| it.join(" ")).unwrap_or_default();
            table.row(cells! { name, location, used_bytes, used_by.as_str() });
        }
    };
    let volumes = &cx.get::<Storage>().volumes;
    volumes.visit_volumes(VolumeOwner::Users, &mut |it| {
        add(it.name, "local", it.referenced_bytes)
    });
    for volume in volumes.distributed.volumes.iter().flatten() {
        add(&volume.name, "distributed", volume.used_bytes);
    }
    Ok(())
}

/// Mounts the volume that the command's first argument names, and runs `work` on it. `work` gets the command's second
/// argument, which is a path.
fn with_volume(
    call: &Call,
    cx: &mut KernelContext,
    work: impl AsyncFnOnce(&mut TaskContext, &TreeAccess, &str) -> Result<(), Failure> + 'static,
) -> CommandResult {
    let name = call
        .text(0)
        .and_then(name::parse)
        .ok_or("no such volume; see containers volumes")?;
    let path = String::from(call.text(1).unwrap_or_default().trim_end_matches('/'));

    let exists = |prefix| {
        cx.get::<Storage>()
            .volumes
            .volume_named(VolumeOwner::Users, &format!("{prefix}{name}"))
            .is_ok()
    };
    if exists(LINUX_PREFIX) && !exists(PREFIX) {
        return Err(
            "only a Linux container can read that volume; use tar with containers exec -i".into(),
        );
    }

    let handle =
        cx.with(|it: &mut Containers, cx| it.volumes.open(&name, VolumeLocation::Any, None, cx))?;
    Ok(CommandOutcome::wait(TIMEOUT, async move |mut cx| {
        cx.poll_each_tick(|_| match handle.poll_ready() {
            Ok(false) => None,
            result => Some(result),
        })
        .await?;
        work(&mut cx, &TreeAccess::new(&handle.volume), &path).await
    }))
}

fn show(call: &Call, cx: &mut KernelContext, _: &mut Report) -> CommandResult {
    with_volume(call, cx, async |cx, access, path| {
        let mut rows = Vec::new();
        let count = access.run(cx, path, |tree, _| {
            let entries = tree.entries(tree.lookup(path)?)?;
            for (name, id) in entries.iter().take(FILES_SHOWN_MAX) {
                let node = tree.node(*id)?;
                let (size, kind) = match node.content {
                    InodeContent::Directory(_) => (None, "directory"),
                    InodeContent::Link(_) => (None, "link"),
                    _ => (Some(node.size()), "file"),
                };
                rows.push((name.replace(char::is_control, "?"), size, kind));
            }
            Ok(entries.len())
        });
        let hidden = count.await? - rows.len();
        cx.with_report(|report| {
            let mut table = report.table("files", columns![name size_bytes kind]);
            for (name, size, kind) in rows {
                table.row(cells! { name.as_str(), size, kind });
            }
        });
        if hidden > 0 {
            cx.print_line(format_args!("and {hidden} more"));
        }
        Ok(())
    })
}

fn import(call: &Call, cx: &mut KernelContext, _: &mut Report) -> CommandResult {
    with_volume(call, cx, async |cx, access, path| {
        let count = access.import(cx, path).await?;
        let count = count.ok_or_else(|| format!("{path}: no such directory"))?;
        access.sync(cx).await?;
        cx.print_line(format_args!("files copied: {count}"));
        Ok(())
    })
}

fn export(call: &Call, cx: &mut KernelContext, _: &mut Report) -> CommandResult {
    with_volume(call, cx, async |cx, access, path| {
        let (count, links) = access.export(cx, path).await?;
        cx.print_line(format_args!("files copied: {count}"));
        if links > 0 {
            cx.print_line(format_args!("symbolic links left out: {links}"));
        }
        Ok(())
    })
}
