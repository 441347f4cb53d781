//! Translates a service's `volumes`, `tmpfs`, `secrets` and `configs`.

use super::{INVALID_NAME, ServiceTranslator, is_true};
use crate::workloads::containers::secrets::SECRET_BYTES_MAX;
use crate::workloads::name;
use alloc::format;
use alloc::vec::Vec;
use rayos_base::crc32::crc32;
use rayos_compose::model::{Declaration, FileMount, Located, Mount, MountSource, Service};
use rayos_oci::TmpfsMount;
use rayos_service::mounts::{SecretMount, VolumeMount};
use rayos_service::project::VOLUME_BYTES_MAX;

impl ServiceTranslator<'_> {
    pub(super) fn set_mounts(&mut self, service: &Service) {
        self.settings.spec.mounts.has_read_only_root = is_true(service.read_only.as_ref());
        for Located { line, value } in &service.tmpfs {
            if let Some(tmpfs) = self.parse_text::<TmpfsMount>(*line, "tmpfs", value) {
                self.spec_at(*line, "tmpfs").mounts.tmpfs.push(tmpfs);
            }
        }
        for Located { line, value } in &service.volumes {
            self.add_mount(*line, value);
        }

        for Located { line, value } in &service.secrets {
            let declared = self.project.secrets.get(&value.source);
            self.add_secret(*line, value, declared.map(|it| &it.value), "");
        }
        for Located { line, value } in &service.configs {
            self.add_config(*line, value);
        }
        self.mark_inline_configs(service);
    }

    /// Sets the variable `RAYOS_CONFIGS` to a checksum of the service's inline configs. Their contents are stored as
    /// secrets and not in the specification, so without the checksum a new content would not update the service.
    fn mark_inline_configs(&mut self, service: &Service) {
        let mut checksums = Vec::new();
        for mount in &service.configs {
            if let Some(declared) = self.project.configs.get(&mount.value.source)
                && declared.value.file.is_none()
                && let Some(content) = &declared.value.content
                && content.len() <= SECRET_BYTES_MAX
            {
                checksums.extend(crc32(content).to_le_bytes());
            }
        }
        if !checksums.is_empty() {
            let variable = format!("RAYOS_CONFIGS={:08x}", crc32(&checksums));
            self.settings.spec.process.environment.push(variable);
        }
    }

    fn add_mount(&mut self, line: usize, mount: &Mount) -> Option<()> {
        let target = &mount.target;
        let mut own = VolumeMount {
            path: target.clone(),
            subpath: mount.subpath.clone(),
            is_read_only: mount.is_read_only,
            is_nocopy: mount.is_nocopy,
            // At this point only `network_mode` can have set a pod, and sharing a network must not share volumes.
            is_private: self.settings.spec.placement.pod.is_some(),
            ..VolumeMount::default()
        };

        match &mount.source {
            MountSource::Volume(short) => {
                // As with Docker, `name` or `external` takes a volume out of the project.
                let declared = self.project.volumes.get(short);
                let outer_name = declared.and_then(|it| it.value.name.as_ref());
                let name = match outer_name {
                    Some(outer) => name::parse(outer).ok_or_else(|| INVALID_NAME.into()),
                    None => self.project_name.qualify_within(short, VOLUME_BYTES_MAX),
                };
                own.volume = self.errors.check(line, name)?;
                own.is_external = outer_name.is_some() && self.project_name.owns(&own.volume);
                self.add_volume(line, &own);
            }
            MountSource::Tmpfs { .. } | MountSource::Bind(_) => {
                let is_bind = matches!(mount.source, MountSource::Bind(_));
                let project = self.project_name;
                let spec = self.spec_at(line, if is_bind { "volume" } else { "tmpfs" });
                let result = spec.mounts.add_bind_or_tmpfs(project, mount);
                self.errors.check(line, result)?;
            }
            MountSource::Anonymous => self.anonymous_mounts.push(own),
        }
        Some(())
    }

    fn add_volume(&mut self, line: usize, mount: &VolumeMount) {
        self.set(line, "volume", &|it| it.mounts.volumes.push(mount.clone()));
    }

    fn add_config(&mut self, line: usize, mount: &FileMount) -> Option<()> {
        let declared = self.project.configs.get(&mount.source).map(|it| &it.value);
        match declared.and_then(|it| it.file.as_ref()) {
            Some(file) => {
                let bind = VolumeMount::bind(self.project_name, file, &mount.target, true);
                let bind = self.errors.check(line, bind)?;
                self.add_volume(line, &bind);
                Some(())
            }
            // An inline config is stored as a secret. The suffix keeps it apart from a secret of the same name.
            None => self.add_secret(line, mount, declared, "_config"),
        }
    }

    fn add_secret(
        &mut self,
        line: usize,
        mount: &FileMount,
        declared: Option<&Declaration>,
        suffix: &str,
    ) -> Option<()> {
        let target = &mount.target;
        let Some(content) = declared.and_then(|it| it.content.as_ref()) else {
            let name = declared.and_then(|it| it.name.as_ref());
            let name = name.unwrap_or(&mount.source);
            self.mount_secret(line, name, target);
            return Some(());
        };

        if content.len() > SECRET_BYTES_MAX {
            let why =
                format!("the value is longer than {SECRET_BYTES_MAX} bytes; mount a file instead");
            self.errors.add(line, why);
            return None;
        }

        let name = self.qualify(line, &format!("{}{suffix}", mount.source))?;
        let earlier = self.secrets.insert(name.as_str().into(), content.clone());
        if earlier.is_some_and(|it| it != *content) {
            self.errors.add(
                line,
                format!("two values would be stored as {name}; rename one"),
            );
        }
        self.mount_secret(line, &name, target);
        Some(())
    }

    fn mount_secret(&mut self, line: usize, name: &str, target: &str) {
        match SecretMount::new(name, target) {
            Some(mount) => self.spec_at(line, "secret").mounts.secrets.push(mount),
            None => self.refuse(line, "secret", &format!("{name}:{target}")),
        }
    }
}

#[cfg(test)]
mod tests {
    use crate::workloads::containers::service::compose::parse;
    use alloc::string::ToString;
    use alloc::vec::Vec;

    #[test]
    fn binds_and_configs_stay_inside_the_project() {
        let file = "services:
  a:
    image: a
    volumes: ['.:/a', './x/:/b:ro', '/x:/c', '~/x:/d', '../../x:/e', '/etc/ssl/certs:/etc/ssl/certs', 'v:/f:nocopy',
      {type: volume, source: v, target: /g, volume: {subpath: ./x/y}}]
    configs: [file, {source: text, target: /etc/text}]
configs: {file: {file: a.conf}, text: {content: hello}}";
        let project = parse("p.yml", file, |_| Some(Vec::new())).unwrap();
        let mounts = &project.services[0].settings.spec.mounts;
        assert_eq!(
            Vec::from_iter(mounts.volumes.iter().map(ToString::to_string)),
            [
                "p-_dir:/a:nocopy,private",
                "p-_dir/x:/b:ro,nocopy,private",
                "p-_dir/_root/x:/c:nocopy,private",
                "p-_dir/_home/x:/d:nocopy,private",
                "p-_dir/_parent/_parent/x:/e:nocopy,private",
                "p-v:/f:nocopy",
                "p-v/x/y:/g",
                "p-_dir/a.conf:/file:ro,nocopy,private",
            ]
        );
        assert_eq!(mounts.secrets[0].to_string(), "p-text_config:/etc/text");
        assert_eq!(project.secrets["p-text_config"], b"hello");
    }
}
