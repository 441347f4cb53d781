//! Anonymous volumes for services that RayOS's own commands deploy.
//!
//! An image can declare with `VOLUME` that a path needs persistent storage. If the service mounts nothing at that path,
//! the path gets an *anonymous volume*. All anonymous volumes of a service are directories in one real volume, and are
//! added to the service as ordinary mounts when it is deployed. Only a service in a Compose project gets that volume,
//! because the volume is removed only when its project is deleted.

use crate::subsystem::{Failure, TaskContext};
use crate::workloads::containers::images::ImageResource;
use crate::workloads::containers::service::settings::ContainerSettings;
use crate::workloads::containers::service::{ServiceDefinition, ServiceResource};
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;
use rayos_config::Configuration;
use rayos_service_spec::mounts::VolumeMount;

/// Adds mounts for the anonymous volumes of a service to `definition`. A service that has several replicas or no
/// project gets no anonymous volumes. In that case, a warning is printed for each path whose files will be lost.
pub(crate) fn mount_or_warn(
    cx: &mut TaskContext,
    definition: &mut ServiceDefinition,
    image: &ImageResource,
) -> Result<(), Failure> {
    let paths = cx.with(|kernel, _| mount(kernel.config.current(), definition, image))?;
    warn(cx, &definition.settings, &paths);
    Ok(())
}

pub(crate) fn warn(cx: &mut TaskContext, settings: &ContainerSettings, paths: &[String]) {
    for path in paths {
        cx.print_line(format_args!(
            "warning: {} loses the files in {path} when it stops; run one replica, with --volume NAME:{path}",
            settings.name
        ));
    }
}

/// Adds mounts for the anonymous volumes to `definition`. Returns the paths that stay without a volume.
fn mount(
    config: &Configuration,
    definition: &mut ServiceDefinition,
    image: &ImageResource,
) -> Result<Vec<String>, Failure> {
    let paths = unmounted_paths(image, &definition.settings);

    let binding = definition.needs.binding;
    let old = ServiceResource::get(config, binding, &definition.settings.name);
    if let Some(old) = &old
        && let Ok(old) = old.definition(config, binding, &definition.settings.name)
    {
        check_new_image(&old.settings, &definition.settings, &paths)?;
    }

    let old_replicas = old.map_or(1, |it| it.stopped.unwrap_or(it.replicas));
    let is_single = definition.replicas.unwrap_or(old_replicas) <= 1;
    let Some(volume) = definition.settings.anonymous_volume().filter(|_| is_single) else {
        return Ok(paths);
    };
    for path in paths {
        definition.settings.spec.mounts.volumes.push(VolumeMount {
            volume: volume.clone(),
            subpath: subpath_for(&path),
            path,
            is_private: true,
            // Nobody has checked that the user may read the node's directory with the volume's name.
            is_noimport: true,
            ..VolumeMount::default()
        });
    }
    definition.settings.spec.validate()?;
    definition.update_volume_needs();
    Ok(Vec::new())
}

/// Fails if an update to a new image would unmount one of the service's anonymous volumes, because the new image no
/// longer declares that path. Without this check, a database could start with no data and still look healthy.
fn check_new_image(
    old: &ContainerSettings,
    new: &ContainerSettings,
    anonymous_paths: &[String],
) -> Result<(), Failure> {
    if old.digest == new.digest {
        return Ok(());
    }

    let volume = old.anonymous_volume();
    let mount_points = mount_points(new);
    for mount in &old.spec.mounts.volumes {
        let path = &mount.path;
        let is_kept = is_within(path, &mount_points) || anonymous_paths.contains(path);
        if Some(&mount.volume) == volume.as_ref() && !is_kept {
            return Err(format!(
                "{} has an anonymous volume at {path}, but the new image declares none there; add --volume {mount} to keep it, or delete the service first",
                new.name
            )
            .into());
        }
    }
    Ok(())
}

/// Returns the name of the directory that holds the anonymous volume for `path`, such as `var%2Fdb` for `/var/db`.
/// Slashes are escaped, so that the directory for `/var/db` is not inside the directory for `/var`.
pub(crate) fn subpath_for(path: &str) -> String {
    let relative = path.trim_start_matches('/');
    relative.replace('%', "%25").replace('/', "%2F")
}

/// Returns the image's `VOLUME` paths that no volume or tmpfs in `settings` covers.
pub(crate) fn unmounted_paths(image: &ImageResource, settings: &ContainerSettings) -> Vec<String> {
    unmounted_image_paths(image, &mount_points(settings))
}

pub(crate) fn unmounted_image_paths(image: &ImageResource, mount_points: &[String]) -> Vec<String> {
    let declared = image
        .volumes
        .iter()
        .map(|it| format!("/{}", it.trim_matches('/')));
    declared.filter(|it| !is_within(it, mount_points)).collect()
}

fn mount_points(settings: &ContainerSettings) -> Vec<String> {
    let tmpfs_paths = settings.spec.mounts.tmpfs.iter().map(|it| &it.path);
    let volume_paths = settings.spec.mounts.volumes.iter().map(|it| &it.path);
    volume_paths.chain(tmpfs_paths).cloned().collect()
}

fn is_within(path: &str, mount_points: &[String]) -> bool {
    mount_points.iter().any(|point| {
        let rest = path.strip_prefix(point.trim_end_matches('/'));
        rest.is_some_and(|it| it.is_empty() || it.starts_with('/'))
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use rayos_planner::state::Binding;

    #[test]
    fn an_images_volume_is_kept_for_a_single_replica_of_a_project() {
        let config = Configuration::new(0);
        let image = ImageResource {
            volumes: ["/var/db/", "/tmp/a"].map(String::from).into(),
            ..ImageResource::default()
        };
        let parse = |more: &str| {
            let line = format!("--name p-db --tmpfs /tmp {more}");
            ServiceDefinition::parse(Binding::Cluster, "db:1", &Vec::from_iter(line.split(' ')))
                .unwrap()
        };
        for more in ["--replicas 1", "--project p --replicas 2"] {
            assert_eq!(
                mount(&config, &mut parse(more), &image).unwrap(),
                ["/var/db"]
            );
        }
        let mut definition = parse("--project p");
        mount(&config, &mut definition, &image).unwrap();
        let expected = parse("--project p -v p-__db/var%2Fdb:/var/db:noimport,private");
        assert_eq!(definition.template(0), expected.template(0));
    }
}
