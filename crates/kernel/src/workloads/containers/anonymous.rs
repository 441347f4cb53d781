//! Anonymous volumes: those of a Compose file, and an image's `VOLUME`.
//!
//! They become ordinary mounts when a service is deployed. Only a project has them, because only its deletion would
//! remove them.

use super::images::image_with_digest;
use super::mounts::VolumeMount;
use super::service::{ServiceResource, ServiceSpec};
use super::settings::{ContainerOptions, ContainerSettings};
use crate::subsystem::{Failure, TaskContext};
use alloc::format;
use alloc::string::{String, ToString};
use alloc::vec::Vec;
use rayos_base::digest::Digest;
use rayos_config::Configuration;

/// Mounts the anonymous volumes of a service whose image is known, or warns that it has none.
pub(crate) fn mount_or_warn(cx: &mut TaskContext, spec: &mut ServiceSpec) -> Result<(), Failure> {
    let paths = cx.with(|kernel, _| mount(kernel.config.current(), spec))?;
    warn(cx, &spec.settings, &paths);
    Ok(())
}

pub(super) fn warn(cx: &mut TaskContext, settings: &ContainerSettings, paths: &[String]) {
    for path in paths {
        cx.print_line(format_args!(
            "warning: {} loses the files in {path} when it stops; run one replica, with --volume NAME:{path}",
            settings.name
        ));
    }
}

/// Returns the paths that stay without a volume.
fn mount(config: &Configuration, spec: &mut ServiceSpec) -> Result<Vec<String>, Failure> {
    let mut mounts = core::mem::take(&mut spec.anonymous_mounts);
    for path in unmounted_paths(config, &spec.settings) {
        if mounts.iter().all(|it| it.path != path) {
            mounts.push(VolumeMount {
                path,
                ..VolumeMount::default()
            });
        }
    }
    let old = ServiceResource::get(config, spec.needs.binding, &spec.settings.name);
    let old_replicas = old.map_or(1, |it| it.stopped.unwrap_or(it.replicas));
    let is_single = spec.replicas.unwrap_or(old_replicas) <= 1;
    let Some(volume) = spec.settings.anonymous_volume().filter(|_| is_single) else {
        return Ok(mounts.into_iter().map(|it| it.path).collect());
    };
    for mut mount in mounts {
        mount.volume = volume.clone();
        mount.subpath = subpath_for(&mount.path);
        mount.is_private = true;
        spec.settings
            .apply_option("--volume", Some(&mount.to_string()), ContainerOptions::All)?;
    }
    spec.update_volume_needs();
    Ok(Vec::new())
}

/// The directories are side by side, even if one mount is inside another.
pub(crate) fn subpath_for(path: &str) -> String {
    let relative = path.trim_start_matches('/');
    relative.replace('%', "%25").replace('/', "%2F")
}

/// Returns the image's volumes that are in no mount.
pub(super) fn unmounted_paths(config: &Configuration, settings: &ContainerSettings) -> Vec<String> {
    let tmpfs_paths = settings.linux.tmpfs_mounts.iter().map(|it| &it.path);
    let mount_points = settings
        .volumes
        .iter()
        .map(|it| &it.path)
        .chain(tmpfs_paths);
    unmounted_image_paths(
        config,
        settings.digest,
        &Vec::from_iter(mount_points.cloned()),
    )
}

pub(crate) fn unmounted_image_paths(
    config: &Configuration,
    digest: Digest,
    mount_points: &[String],
) -> Vec<String> {
    let image = image_with_digest(config, digest).unwrap_or_default();
    let directory = |path: &str| format!("{}/", path.trim_end_matches('/'));
    let mounted = Vec::from_iter(mount_points.iter().map(|it| directory(it)));
    let declared = image
        .volumes
        .iter()
        .map(|it| format!("/{}", it.trim_matches('/')));
    let is_mounted = |path: &str| mounted.iter().any(|it| directory(path).starts_with(it));
    declared.filter(|it| !is_mounted(it)).collect()
}

#[cfg(test)]
mod tests {
    use super::super::images::ImageResource;
    use super::*;
    use rayos_workloads::state::Binding;

    #[test]
    fn an_images_volume_is_kept_for_a_single_replica_of_a_project() {
        let mut config = Configuration::new(0);
        let image = ImageResource {
            sha256: "0".repeat(64),
            volumes: ["/var/db/", "/tmp/a"].map(String::from).into(),
            ..ImageResource::default()
        };
        config.put("db:1", &image);
        let parse = |more: &str| {
            let line = format!("--name p-db --tmpfs /tmp {more}");
            ServiceSpec::parse(Binding::Cluster, "db:1", &Vec::from_iter(line.split(' '))).unwrap()
        };
        for more in ["--replicas 1", "--project p --replicas 2"] {
            assert_eq!(mount(&config, &mut parse(more)).unwrap(), ["/var/db"]);
        }
        let mut spec = parse("--project p");
        mount(&config, &mut spec).unwrap();
        let expected = parse("--project p -v p-__db/var%2Fdb:/var/db:private");
        assert_eq!(spec.template(0), expected.template(0));
    }
}
