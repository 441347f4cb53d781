//! All subsystems in execution order; each may use those before it.

use crate::subsystem::SubsystemEntry;
use crate::workloads::{containers, load, real_time, reclaim, schedule, vm};
use crate::{
    api, certificates, clients, cluster, mesh, net, observe, persist, security, storage, system,
    threats, update,
};

pub static REGISTRY: &[SubsystemEntry] = &[
    security::ENTRY,
    storage::ENTRY,
    crate::encryption::ENTRY,
    net::ENTRY,
    load::ENTRY,
    clients::ENTRY,
    cluster::ENTRY,
    vm::ENTRY,
    containers::ENTRY,
    real_time::ENTRY,
    reclaim::ENTRY,
    cluster::kv::ENTRY,
    persist::settings::ENTRY,
    cluster::notary::ENTRY,
    cluster::overlays::ENTRY,
    cluster::objects::ENTRY,
    certificates::ENTRY,
    schedule::ENTRY,
    mesh::balancer::ENTRY,
    mesh::gateway::ENTRY,
    persist::log::ENTRY,
    update::ENTRY,
    crate::backup::ENTRY,
    crate::subsystem::sampler::ENTRY,
    observe::history::ENTRY,
    observe::profile::ENTRY,
    api::web::ENTRY,
    api::ssh::ENTRY,
    threats::ENTRY,
    api::agent::ENTRY,
    observe::exporter::ENTRY,
    observe::monitor::ENTRY,
    observe::optimize::ENTRY,
    observe::ENTRY,
    system::ENTRY,
    crate::foresight::ENTRY,
];

#[cfg(test)]
mod tests {
    use super::REGISTRY;
    use rayos_wal::LogArea;
    use std::collections::BTreeSet;
    use std::fs;
    use std::path::{Path, PathBuf};

    /// Returns the source code of each subsystem, excluding any subsystems nested inside it.
    fn sources() -> Vec<String> {
        let workspace = Path::new("../..");
        let roots = Vec::from_iter(REGISTRY.iter().map(|entry| {
            let mut path = workspace.join(entry.file);
            if path.ends_with("mod.rs") || path.ends_with("subsystem.rs") {
                path.pop();
            }
            path
        }));
        roots.iter().map(|root| read(root, &roots)).collect()
    }

    fn read(path: &Path, excluded: &[PathBuf]) -> String {
        if path.is_file() {
            return fs::read_to_string(path).unwrap();
        }
        fs::read_dir(path)
            .unwrap()
            .map(|it| it.unwrap().path())
            .filter(|it| it.is_dir() || it.extension() == Some("rs".as_ref()))
            .filter(|it| !excluded.contains(it))
            .map(|it| read(&it, excluded))
            .collect()
    }

    fn words_after<'a>(source: &'a str, prefix: &str) -> impl Iterator<Item = &'a str> {
        let rests = source.split(prefix).skip(1);
        rests.filter_map(|rest| rest.split(|it: char| !it.is_alphanumeric()).next())
    }

    #[test]
    fn subsystems_declare_what_they_use_and_come_after_it() {
        let sources = sources();
        let names: Vec<_> = sources
            .iter()
            .map(|it| words_after(it, "impl Subsystem for ").next().unwrap())
            .collect();
        for (index, entry) in REGISTRY.iter().enumerate() {
            let name = names[index];
            // A subsystem lookup names the type either in a turbofish or in a parameter's type annotation.
            let found: BTreeSet<_> = ["::<", ": &", ": &mut "]
                .into_iter()
                .flat_map(|prefix| words_after(&sources[index], prefix))
                .filter(|it| *it != name && names.contains(it))
                .collect();
            let declared = BTreeSet::from_iter(entry.uses.iter().copied());
            assert_eq!(declared, found, "`uses` in {} is wrong", entry.file);
            for used in declared {
                assert!(names[..index].contains(&used), "{name} precedes {used}");
            }
        }
    }

    #[test]
    fn every_hint_is_for_a_limit() {
        let tables = REGISTRY.iter().flat_map(|entry| entry.limits).copied();
        let limits = Vec::from_iter(tables.flatten().chain(rayos_base::limits::LIMITS));
        for (prefix, _) in crate::observe::rejections::DETAIL_COMMANDS {
            assert!(
                limits.iter().any(|it| it.name.starts_with(prefix)),
                "{prefix}"
            );
        }
    }

    #[test]
    fn log_areas_do_not_overlap() {
        let mut owners = [""; LogArea::PART_COUNT as usize];
        let logs = REGISTRY.iter().flat_map(|entry| entry.logs);
        for area in logs.chain([&LogArea::VOLUMES]) {
            for owner in &mut owners[area.first as usize..][..area.parts as usize] {
                assert_eq!(*owner, "", "and {} want the same part", area.name);
                *owner = area.name;
            }
        }
    }
}
