//! Projects: the names in a Compose file belong to it.
//!
//! Invariant: two projects never have the same qualified name.

use super::settings::ContainerSettings;
use crate::workloads::name::{self, NAME_BYTES_MAX, Name};
use alloc::format;
use alloc::string::{String, ToString};
use alloc::vec::Vec;
use core::fmt;
use rayos_base::failure::excerpt;
use rayos_base::sorted::{SortedMap, SortedSet};
use rayos_workloads::state::PeerScope;

/// The network of the services that name none.
pub(super) const DEFAULT_NETWORK: &str = "default";
/// The pool puts `fs.` or `ext4.` before the name of a volume.
const VOLUME_BYTES_MAX: usize = rayos_volumes::limits::VOLUME_NAME_MAX - "ext4.".len();

/// A project's name. It is in lower case, because host names ignore case.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ProjectName(Name);

impl ProjectName {
    pub(crate) fn parse(text: &str) -> Option<Self> {
        if text.starts_with('-') {
            return None;
        }
        name::parse(&text.to_ascii_lowercase()).map(Self)
    }

    /// Names a project after its file: `shop.yml` and `shop/compose.yml` give `shop`, and `-` gives none.
    ///
    /// Unlike with Docker, the whole path counts, because many files share a directory here.
    pub(super) fn from_path(path: &str) -> Option<Self> {
        let path = path.to_ascii_lowercase();
        let stem = path.trim_end_matches(".yaml").trim_end_matches(".yml");
        let mut parts = Vec::from_iter(stem.split(['/', '.', ' ']).filter(|it| !it.is_empty()));
        if let [_, .., "compose" | "docker-compose"] = parts[..] {
            parts.pop();
        }
        Self::parse(&parts.join("-"))
    }

    /// Returns `PROJECT-NAME`, if that is a valid name.
    ///
    /// As in LVM, hyphens in the first part are doubled, so that `c` of `a-b` differs from `b-c` of `a`.
    pub(super) fn qualify(&self, short: &str) -> Option<Name> {
        if short.is_empty() || short.starts_with('-') {
            return None;
        }
        name::parse(&format!("{}-{short}", self.0.replace('-', "--")))
    }

    /// Whether `qualify` gives this name.
    pub(crate) fn owns(&self, name: &str) -> bool {
        let qualified = self.qualify(self.short_name(name));
        qualified.is_some_and(|it| it.as_str() == name)
    }

    /// Undoes `qualify`. A name from outside the project stays as it is.
    pub(super) fn short_name<'a>(&self, name: &'a str) -> &'a str {
        let prefix = format!("{}-", self.0.replace('-', "--"));
        name.strip_prefix(&prefix).unwrap_or(name)
    }
}

impl fmt::Display for ProjectName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

/// Who a volume or a network of a Compose file belongs to.
pub(super) enum Ownership {
    Project,
    /// It has this name for everybody.
    Shared(Name),
}

/// The names that a Compose file declares.
pub(super) struct ProjectScope {
    pub name: ProjectName,
    /// In lower case.
    pub services: SortedSet<String>,
    pub volumes: SortedMap<String, Ownership>,
    pub networks: SortedMap<String, Ownership>,
}

impl ProjectScope {
    /// Returns the full name of a service, a pod or a placement group.
    pub(super) fn qualify(&self, short: &str) -> Result<Name, String> {
        self.qualify_within(short, NAME_BYTES_MAX)
    }

    fn qualify_within(&self, short: &str, bytes_max: usize) -> Result<Name, String> {
        match self.name.qualify(short) {
            Some(name) if name.len() <= bytes_max => Ok(name),
            _ => Err(format!(
                "invalid name \"{}\"; together with the project's name {}, use at most {bytes_max} letters, digits, - or _",
                excerpt(short),
                self.name
            )),
        }
    }

    /// Gives the volume in `NAME:PATH` its full name.
    pub(super) fn mount(&self, mount: &str) -> Result<String, String> {
        let Some((short, path)) = mount.split_once(':') else {
            return Ok(mount.into());
        };
        let name = match self.volumes.get(short) {
            Some(Ownership::Shared(name)) if self.name.owns(name) => {
                let separator = if path.contains(':') { ',' } else { ':' };
                return Ok(format!("{name}:{path}{separator}external"));
            }
            Some(Ownership::Shared(name)) => name.clone(),
            Some(Ownership::Project) | None => self.qualify_within(short, VOLUME_BYTES_MAX)?,
        };
        Ok(format!("{name}:{path}"))
    }

    /// Gives the host in `HOST:PORT` its full name, if it is a service of the project.
    pub(super) fn destination(&self, destination: &str) -> Result<String, String> {
        match destination.split_once(':') {
            Some((host, port)) if self.services.contains(&host.to_ascii_lowercase()) => {
                Ok(format!("{}:{port}", self.qualify(host)?))
            }
            _ => Ok(destination.into()),
        }
    }

    pub(super) fn network(&self, name: &str) -> Result<&Ownership, String> {
        match self.networks.get(name) {
            Some(ownership) => Ok(ownership),
            None if name == DEFAULT_NETWORK => Ok(&Ownership::Project),
            None => Err(format!(
                "unknown network {}; declare it under the top-level key networks",
                excerpt(name)
            )),
        }
    }
}

impl ContainerSettings {
    /// Returns the full name that a service called `short` would have in this container's project.
    pub(super) fn name_in_project(&self, short: &str) -> Option<Name> {
        self.project.as_ref()?.qualify(short)
    }

    /// A probe or an `exec` has no scope: it is nobody's peer, and connects as its parent.
    pub(super) fn peer_scope(&self) -> Option<PeerScope> {
        if self.parent.is_some() {
            return None;
        }
        Some(PeerScope {
            project: self.project.as_ref()?.to_string(),
            tenant: self.tenant.index(),
            networks: self.joined_networks().map(String::from).collect(),
        })
    }

    pub(crate) fn names_no_network(&self) -> bool {
        self.network.is_none() && self.project_networks.is_empty()
    }

    fn joined_networks(&self) -> impl Iterator<Item = &str> {
        let named = self.project_networks.iter().map(|it| it.as_str());
        named.chain(self.names_no_network().then_some(DEFAULT_NETWORK))
    }

    /// Checks that a project's service does not replace something else that has its name.
    pub(crate) fn check_replaces(&self, old: &Self) -> Result<(), String> {
        match &self.project {
            Some(project) if old.project != self.project => Err(format!(
                "{} already exists outside of project {project}; delete it first",
                self.name
            )),
            _ => Ok(()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_project_is_named_after_its_path() {
        for (path, name) in [
            ("/Shop.YML", "shop"),
            ("shop/docker-compose.yaml", "shop"),
            ("./compose.yml", "compose"),
            ("apps/shop.test.yml", "apps-shop-test"),
        ] {
            assert_eq!(ProjectName::from_path(path).unwrap().0.as_str(), name);
        }
        assert_eq!(ProjectName::from_path("-"), None);
    }

    #[test]
    fn qualified_names_are_unambiguous() {
        let words = ["a", "a-", "a--", "-a", "--a", "a-a", "a--a", "a-a-a"];
        let mut seen = Vec::new();
        for project in words.into_iter().filter_map(ProjectName::parse) {
            for name in words.iter().filter_map(|short| project.qualify(short)) {
                assert!(!seen.contains(&name), "{name}");
                seen.push(name);
            }
        }
        assert_eq!(seen.len(), 36);
    }
}
