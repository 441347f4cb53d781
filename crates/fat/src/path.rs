//! Slash-separated paths, relative to the root.

/// Returns the components of a path. The root has no components.
pub(crate) fn path_components(path: &str) -> impl Iterator<Item = &str> + Clone {
    path.split('/').filter(|name| !matches!(*name, "" | "."))
}

/// Whether the path ends with a slash and so must be a directory.
pub(crate) fn is_directory_path(path: &str) -> bool {
    path.ends_with('/')
}
