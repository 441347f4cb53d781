//! The kinds of service, and the keys that select one in the configuration.

use super::record::ContainerRecord;
use alloc::boxed::Box;
use alloc::string::String;
use rayos_config::OptionMap;
use rayos_cron::JobSettings;
use serde::{Deserialize, Serialize};

pub(super) const CANNOT_BE_RETAINED: &str =
    "only the cluster's services of containers can be retained";

/// What a service runs.
///
/// An `image` is either `NAME:TAG`, which means whichever image currently has that name, or `NAME:TAG@sha256:DIGEST`.
#[derive(Clone, PartialEq, Serialize, Deserialize)]
#[serde(try_from = "KindKeys", into = "KindKeys")]
pub(crate) enum ServiceKind {
    Containers {
        image: String,
    },
    /// One Docker container, which stays on its node after it exits.
    Retained {
        image: String,
        record: Box<ContainerRecord>,
    },
    /// A new container at each scheduled time. No job runs while its service has 0 replicas.
    Job {
        image: String,
        job: JobSettings,
    },
    /// A command in another service's container at each scheduled time.
    ExecJob(JobSettings),
    /// Virtual machines, with the options of `vm create`.
    Machines(OptionMap),
    /// No key selects a kind: a file has left it out, or a newer kernel has stored the service. Validation rejects this
    /// kind. Decoding must accept it, so that a misspelled key is reported as such.
    Unknown,
}

/// The stored form of a `ServiceKind`.
#[derive(Default, Serialize, Deserialize)]
struct KindKeys {
    container: Option<Box<ContainerRecord>>,
    cron: Option<JobSettings>,
    image: Option<String>,
    vm: Option<OptionMap>,
}

impl TryFrom<KindKeys> for ServiceKind {
    type Error = &'static str;

    fn try_from(keys: KindKeys) -> Result<Self, Self::Error> {
        match (keys.image, keys.container, keys.cron, keys.vm) {
            (Some(image), None, None, None) => Ok(Self::Containers { image }),
            (Some(image), Some(record), None, None) => Ok(Self::Retained { image, record }),
            (Some(image), None, Some(job), None) => Ok(Self::Job { image, job }),
            (None, None, Some(job), None) => Ok(Self::ExecJob(job)),
            (None, None, None, Some(options)) => Ok(Self::Machines(options)),
            (None, None, None, None) => Ok(Self::Unknown),
            (None, Some(_), None, _) => Err(CANNOT_BE_RETAINED),
            (_, Some(_), Some(_), None) => Err("a Docker container cannot be a job"),
            (.., Some(_)) => Err("a service of virtual machines has neither an image nor cron"),
        }
    }
}

impl From<ServiceKind> for KindKeys {
    fn from(kind: ServiceKind) -> Self {
        let mut keys = Self {
            image: kind.image().map(String::from),
            ..Self::default()
        };
        match kind {
            ServiceKind::Retained { record, .. } => keys.container = Some(record),
            ServiceKind::Job { job, .. } | ServiceKind::ExecJob(job) => keys.cron = Some(job),
            ServiceKind::Machines(options) => keys.vm = Some(options),
            ServiceKind::Containers { .. } | ServiceKind::Unknown => {}
        }
        keys
    }
}

impl ServiceKind {
    /// Turns a service of containers into the Docker container with this `record`.
    pub(crate) fn with_record(self, record: ContainerRecord) -> Result<Self, &'static str> {
        let mut keys = KindKeys::from(self);
        keys.container = Some(Box::new(record));
        keys.try_into()
    }

    /// Turns a service of containers into a job.
    pub(crate) fn with_job(self, job: JobSettings) -> Result<Self, &'static str> {
        let mut keys = KindKeys::from(self);
        keys.image = keys.image.filter(|_| job.exec.is_none());
        keys.cron = Some(job);
        keys.try_into()
    }

    pub(crate) fn image(&self) -> Option<&str> {
        match self {
            Self::Containers { image } | Self::Retained { image, .. } | Self::Job { image, .. } => {
                Some(image)
            }
            _ => None,
        }
    }

    pub(crate) const fn image_mut(&mut self) -> Option<&mut String> {
        match self {
            Self::Containers { image } | Self::Retained { image, .. } | Self::Job { image, .. } => {
                Some(image)
            }
            _ => None,
        }
    }

    pub(crate) fn record(&self) -> Option<&ContainerRecord> {
        match self {
            Self::Retained { record, .. } => Some(record),
            _ => None,
        }
    }

    pub(crate) fn into_record(self) -> Option<ContainerRecord> {
        match self {
            Self::Retained { record, .. } => Some(*record),
            _ => None,
        }
    }

    pub(crate) const fn job(&self) -> Option<&JobSettings> {
        match self {
            Self::Job { job, .. } | Self::ExecJob(job) => Some(job),
            _ => None,
        }
    }
}

#[cfg(test)]
mod tests {
    use crate::workloads::containers::service::ServiceResource;
    use alloc::string::ToString;
    use serde_json::{Value, json};

    #[test]
    fn each_kind_is_stored_under_the_keys_that_selected_it() {
        for keys in [
            json!({}),
            json!({"image": "a"}),
            json!({"image": "a", "container": {}}),
            json!({"image": "a", "cron": {}}),
            json!({"cron": {}}),
            json!({"vm": {}}),
        ] {
            let resource: ServiceResource = serde_json::from_str(&keys.to_string()).unwrap();
            let stored = serde_json::to_value(resource).unwrap();
            for key in ["image", "container", "cron", "vm"] {
                let is_set = stored.get(key).map(|it| *it != Value::Null);
                assert_eq!(is_set, Some(keys.get(key).is_some()), "{key} of {keys}");
            }
        }
    }

    #[test]
    fn the_keys_of_two_kinds_are_refused() {
        for (keys, why) in [
            (json!({"image": "a", "vm": {}}), "neither an image nor cron"),
            (json!({"cron": {}, "vm": {}}), "neither an image nor cron"),
            (json!({"container": {}, "vm": {}}), "can be retained"),
            (json!({"container": {}, "cron": {}}), "cannot be a job"),
        ] {
            let result = serde_json::from_str::<ServiceResource>(&keys.to_string());
            assert!(
                result.is_err_and(|it| it.to_string().contains(why)),
                "{keys}"
            );
        }
    }
}
