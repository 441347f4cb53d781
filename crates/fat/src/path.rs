//! Paths: names separated by slashes, from the root on.

/// The names of a path; none for the root.
pub fn path_components(path: &str) -> impl Iterator<Item = &str> + Clone {
    path.split('/').filter(|name| !matches!(*name, "" | "."))
}

/// A slash at the end of a path says that it names a directory.
pub fn is_directory_path(path: &str) -> bool {
    path.ends_with('/')
}
