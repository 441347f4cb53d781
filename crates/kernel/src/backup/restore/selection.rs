//! Selects what a restore brings back, and checks what that would replace.

use crate::backup::{Lookup, volumes};
use crate::subsystem::{Failure, KernelContext};
use crate::workloads::containers::images::backup::layers_of;
use crate::workloads::containers::{
    Containers, ProjectCatalog, ProjectParts, pull_secret_key, storage_names,
};
use crate::workloads::vm::Guests;
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;
use rayos_backup::{Manifest, Repository, Result, SectionKind, StreamEntry, StreamReader};
use rayos_base::digest::Digest;
use rayos_base::sorted::{SortedMap, SortedSet};
use rayos_config::Configuration;
use rayos_diststore::node::ObjectNode;
use rayos_service_spec::project::ProjectName;
use rayos_volumes::{VolumeError, is_valid_name};
use serde::{Deserialize, Serialize};

#[derive(Clone, Default, PartialEq, Serialize, Deserialize)]
pub(in crate::backup) struct RestoreOptions {
    pub number: Option<u64>,
    /// Whether only this node's volumes are restored.
    pub is_local: bool,
    pub project: Option<String>,
    pub volume: Option<String>,
    pub new_name: Option<String>,
    pub is_forced: bool,
}

impl RestoreOptions {
    pub(super) const fn is_selective(&self) -> bool {
        self.project.is_some() || self.volume.is_some()
    }

    pub(in crate::backup) fn check(&self) -> Result {
        let problem = if self.project.is_some() && self.volume.is_some() {
            "use either --project or --volume"
        } else if self.new_name.is_some() && !self.is_selective() {
            "--as needs --project or --volume"
        } else {
            return Ok(());
        };
        Err(Failure::malformed(format_args!("{problem}")))
    }
}

pub(super) struct Selection {
    pub resources: Configuration,
    /// For a project, all saved resources that the cluster lacks.
    missing: Option<Configuration>,
    /// `None` stands for all.
    programs: Option<Vec<Digest>>,
    /// The names that the restored volumes get.
    pub volumes: Vec<String>,
}

fn volume_names(manifest: &Manifest) -> Vec<String> {
    let sections = manifest.sections.iter();
    let names = sections.filter_map(|it| it.kind.volume_name().cloned());
    names.collect()
}

impl Selection {
    /// Leaves in `manifest` only the data to restore, with the volumes under their new names.
    pub(super) fn new(
        cx: &KernelContext,
        options: &RestoreOptions,
        saved: Configuration,
        manifest: &mut Manifest,
    ) -> Result<Self> {
        let node = saved.node();
        let mut selection = Self {
            resources: saved,
            missing: None,
            programs: None,
            volumes: Vec::new(),
        };

        manifest.sections.retain(|it| match it.kind {
            SectionKind::Store | SectionKind::Objects => {
                !options.is_local && !options.is_selective()
            }
            SectionKind::DistributedVolume(_) => !options.is_local,
            SectionKind::LocalVolume(_) => true,
            SectionKind::Files => !options.is_selective(),
            SectionKind::Programs | SectionKind::Layer { .. } => {
                !options.is_local && options.volume.is_none()
            }
            SectionKind::Configuration => false,
        });

        let mut rehearsal = None;
        if let Some(project) = &options.project {
            rehearsal =
                selection.keep_project(cx, project, options.new_name.as_deref(), manifest)?;
        } else if let Some(volume) = &options.volume {
            let new_name = options.new_name.as_ref().unwrap_or(volume);
            let mut names = SortedMap::new();
            names.insert(volume.clone(), new_name.clone());
            selection.keep_volumes(&names, manifest)?;
        } else {
            selection.volumes = volume_names(manifest);
        }
        if options.is_local || options.volume.is_some() {
            selection.resources.retain(|_| false);
        }

        let is_empty = selection.volumes.is_empty() && selection.resources.iter().next().is_none();
        if options.is_selective() && is_empty {
            return Err("the backup has no such project or volume".into());
        }
        if let Some(resources) = rehearsal {
            selection.resources = resources;
        }

        // Nodes may have unrelated local volumes of the same name.
        let has_local_volume = manifest
            .sections
            .iter()
            .any(|it| matches!(it.kind, SectionKind::LocalVolume(_)));
        let author = manifest.node;
        let is_foreign = author != node && options.number.is_none();
        if options.is_selective() && has_local_volume && is_foreign {
            return Err(format!("the newest backup has the local volumes of node {author}; add --local-volumes for this node's, or --id").into());
        }

        let needs_cluster = manifest.sections.iter().any(|it| {
            matches!(
                it.kind,
                SectionKind::Objects | SectionKind::DistributedVolume(_)
            )
        });
        if !needs_cluster {
            manifest.replicas = None;
        }
        Ok(selection)
    }

    /// Returns `ProjectParts::rehearsal`.
    fn keep_project(
        &mut self,
        cx: &KernelContext,
        name: &str,
        new_name: Option<&str>,
        manifest: &mut Manifest,
    ) -> Result<Option<Configuration>> {
        let parse = |name: &str| ProjectName::parse(name).ok_or("invalid project name");
        let project = parse(name)?;
        let new_project = new_name.map(parse).transpose()?;
        let saved = volume_names(manifest);
        let parts = ProjectParts::find(&self.resources, &saved, &project, new_project.as_ref())?;

        let mut names = SortedMap::new();
        for (name, new_name) in &parts.volumes {
            for (old, new) in storage_names(name).into_iter().zip(storage_names(new_name)) {
                names.insert(old, new);
            }
        }
        self.keep_volumes(&names, manifest)?;

        // A volume that is newer than the backup stays as it is, so the project goes back only in part.
        let mut expected = SortedSet::from_iter(parts.volumes.values().cloned());
        let catalog = ProjectCatalog::current(cx);
        let current = catalog.contents(new_project.as_ref().unwrap_or(&project));
        for volume in current.volumes.iter().filter(|it| it.is_stored) {
            expected.insert(volume.key.as_str().into());
        }
        for name in expected.iter().filter(|it| !self.has_container_volume(it)) {
            let note = format!("volume {name}, which this backup does not have");
            manifest.left_out.push(note);
        }

        let mut missing = self.resources.clone();
        missing.retain(|key| cx.config.current().raw(key).is_none());
        self.resources.retain(|key| {
            let is_missing = missing.raw(key).is_some();
            parts.services.contains(key) || (is_missing && parts.shared.contains(key))
        });
        self.missing = Some(missing);
        self.programs = Some(parts.programs);
        Ok(parts.rehearsal)
    }

    /// Keeps the volumes that are keys of `names`, and gives them its values as names.
    fn keep_volumes(
        &mut self,
        names: &SortedMap<String, String>,
        manifest: &mut Manifest,
    ) -> Result {
        for mut section in core::mem::take(&mut manifest.sections) {
            if let Some(name) = section.kind.volume_name_mut() {
                let Some(new_name) = names.get(&*name) else {
                    continue;
                };
                if !is_valid_name(new_name) || self.volumes.contains(new_name) {
                    return Err(format!("{new_name}: {}", VolumeError::BadName).into());
                }
                name.clone_from(new_name);
                self.volumes.push(new_name.clone());
            }
            manifest.sections.push(section);
        }
        Ok(())
    }

    fn has_container_volume(&self, name: &str) -> bool {
        storage_names(name)
            .iter()
            .any(|it| self.volumes.contains(it))
    }

    pub(super) fn includes(&self, entry: &StreamEntry) -> bool {
        match (entry, &self.programs) {
            (StreamEntry::Program(digest), Some(programs)) => programs.contains(digest),
            _ => true,
        }
    }

    /// For a project, leaves in `manifest` only the layers of its programs, and adds the secrets that those name.
    pub(super) async fn read_programs(
        &mut self,
        repository: &Repository,
        manifest: &mut Manifest,
    ) -> Result {
        let mut sections = manifest.sections.iter();
        let section = sections.find(|it| it.kind == SectionKind::Programs);
        let Some(section) = section.filter(|_| self.programs.is_some()) else {
            return Ok(());
        };

        let mut layers = Vec::new();
        let mut stream = StreamReader::new(repository, section);
        while let Some(entry) = stream.next_entry().await? {
            if self.includes(&entry) {
                let program = stream.read(usize::MAX).await?;
                self.add_pull_secret(&program);
                layers.extend(layers_of(&program));
            }
        }

        let is_layer = |kind: &SectionKind| matches!(kind, SectionKind::Layer { .. });
        let sections = &mut manifest.sections;
        sections.retain(|it| !is_layer(&it.kind) || layers.contains(&it.kind));
        Ok(())
    }

    /// Adds the secret that a project's program names, if the cluster lacks it.
    fn add_pull_secret(&mut self, program: &[u8]) {
        if let Some(missing) = &self.missing
            && let Some(key) = pull_secret_key(missing, program)
            && let Some(json) = missing.raw(&key)
        {
            self.resources.set_raw(key, Some(json.into()));
        }
    }

    /// Fails if a virtual machine may be using a volume. Only the volume's writer knows whether one does.
    fn check_machines(
        &self,
        cx: &KernelContext,
        options: &RestoreOptions,
        storage: Option<&ObjectNode>,
    ) -> Result {
        let container_prefixes = storage_names("");
        for name in &self.volumes {
            let unused = cx.get::<Guests>().check_volume_unused(name);
            unused.map_err(|it| format!("volume {name}: {}", it.text))?;
            // The configuration tells whether a service runs, on whichever node.
            let is_of_service = container_prefixes.iter().any(|it| name.starts_with(it));
            if is_of_service && options.volume.is_none() {
                continue;
            }
            let record = storage.and_then(|it| it.volumes().get(name).ok());
            if record.is_some_and(|it| it.writer != cx.config.current().node()) {
                let advice = "stop what uses it there, and run diststore attach here";
                return Err(format!("volume {name} is attached to another node; {advice}").into());
            }
        }
        Ok(())
    }

    /// Fails if a container uses one of the volumes, or may at any moment.
    pub(super) fn check_unused(&self, cx: &KernelContext, options: &RestoreOptions) -> Result {
        for name in cx.get::<Containers>().volumes_in_use(cx, options.is_local) {
            if !options.is_selective() || self.has_container_volume(&name) {
                let advice =
                    "run docker compose down, or stop its containers and scale its service to 0";
                return Err(format!("volume {name} is in use; {advice}").into());
            }
        }
        Ok(())
    }

    /// Fails if a volume is in use, or if a selective restore would replace something without `--force`.
    pub(super) fn check_conflicts(
        &self,
        cx: &KernelContext,
        options: &RestoreOptions,
        storage: Option<&ObjectNode>,
    ) -> Result {
        self.check_unused(cx, options)?;
        if options.is_forced {
            self.check_machines(cx, options, storage)?;
        }
        if !options.is_selective() {
            return Ok(());
        }

        let config = cx.config.current();
        let local = volumes::list(cx);
        let mut existing = Vec::new();
        for name in &self.volumes {
            let record = storage.and_then(|it| it.volumes().get(name).ok());
            if record.is_some() || local.iter().any(|it| it.name == *name) {
                existing.push(format!("volume {name}"));
            }
        }
        for (key, _) in self.resources.iter() {
            if config.raw(key).is_some() {
                existing.push(format!("{} {}", key.kind, key.name));
            }
        }

        if options.is_forced || existing.is_empty() {
            return Ok(());
        }
        let existing = existing.join(", ");
        Err(format!("the restore would replace {existing}; add --force, or --as NAME").into())
    }
}
